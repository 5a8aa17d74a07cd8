//! The commands for vCards.

use super::arguments::{Arguments, address};
use super::{Answer, Context, if_found};
use crate::operations::Error;
use crate::operations::profiles::{GetVcardField, PutAvatar, PutProfile, PutVcardField, RemoveAvatar};

/// The beginnings of images in Base64. A back end may send the type only after the image.
const IMAGE_TYPES: [(&str, &str); 4] =
    [("/9j/", "image/jpeg"), ("iVBOR", "image/png"), ("R0lGOD", "image/gif"), ("UklGR", "image/webp")];

pub(super) async fn get_vcard(context: &Context, arguments: Arguments) -> Answer {
    let [user, host, name] = arguments.texts(["user", "host", "name"])?;
    get(context, GetVcardField { user: address(&user, &host)?, name, part: None }).await
}

pub(super) async fn get_vcard2(context: &Context, arguments: Arguments) -> Answer {
    let [user, host, name, part] = arguments.texts(["user", "host", "name", "subname"])?;
    get(context, GetVcardField { user: address(&user, &host)?, name, part: Some(part) }).await
}

/// Back ends compare the errors with these words.
async fn get(context: &Context, field: GetVcardField) -> Answer {
    let found = if_found(context.run(field).await)?.filter(|found| found.has_vcard);
    let text = found.ok_or_else(|| Error::invalid("error_no_vcard_found"))?.text;
    Ok(context.single("content", text.ok_or_else(|| Error::invalid("error_no_value_found_in_vcard"))?))
}

pub(super) async fn set_nickname(context: &Context, arguments: Arguments) -> Answer {
    let [user, host, text] = arguments.texts(["user", "host", "nickname"])?;
    set(
        context,
        GetVcardField { user: address(&user, &host)?, name: "NICKNAME".to_owned(), part: None },
        text,
    )
    .await
}

pub(super) async fn set_vcard(context: &Context, arguments: Arguments) -> Answer {
    let [user, host, name, text] = arguments.texts(["user", "host", "name", "content"])?;
    set(context, GetVcardField { user: address(&user, &host)?, name, part: None }, text).await
}

pub(super) async fn set_vcard2(context: &Context, arguments: Arguments) -> Answer {
    let [user, host, name, part, text] = arguments.texts(["user", "host", "name", "subname", "content"])?;
    set(context, GetVcardField { user: address(&user, &host)?, name, part: Some(part) }, text).await
}

/// The nickname and the photo have operations of their own, which also publish them (XEP-0172, XEP-0084).
async fn set(context: &Context, field: GetVcardField, text: String) -> Answer {
    let user = field.user.clone();
    match (field.name.as_str(), field.part.as_deref()) {
        ("NICKNAME", None) => {
            context.change(PutProfile { user, nickname: Some(text), ..PutProfile::default() }).await
        }
        ("PHOTO", Some("BINVAL")) if text.is_empty() => context.change(RemoveAvatar { user }).await,
        ("PHOTO", Some("BINVAL")) => {
            let known = IMAGE_TYPES.into_iter().find(|(start, _)| text.trim_start().starts_with(start));
            let (_, media_type) = known.ok_or_else(|| {
                Error::invalid("the photo must be a JPEG, PNG, GIF or WebP image in Base64")
            })?;
            context.change(PutAvatar { user, media_type: media_type.to_owned(), data: text }).await
        }
        _ => context.change(PutVcardField { field, text }).await,
    }
}
