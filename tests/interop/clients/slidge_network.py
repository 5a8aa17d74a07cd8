"""Slidge's dummy network superduper, with two events that it lacks. Slidge loads this file in its own environment."""

from slidge.util.types import XMPPMessage
from superduper.contact import Contact
from superduper.gateway import Gateway
from superduper.util import ASSETS_DIR

__all__ = ["Gateway"]


async def on_message(contact: Contact, message: XMPPMessage) -> None:
    """After each text, the user writes from the network's own app, and the contact answers with a file."""
    contact.send_text("from the other app", carbon=True)
    await contact.send_file(ASSETS_DIR / "5x5.png")


Contact.on_message = on_message
