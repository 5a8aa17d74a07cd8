//! The modules of this crate's interface that also have the paths of release 0.3.0.

/// The context of a node, the pipeline for modules, and effects.
pub mod core {
    pub use althing_engine::core::*;

    macro_rules! moved {
        ($($old:ident => $($new:ident)::+, $note:literal;)*) => {$(
            #[doc = $note]
            #[deprecated(since = "0.4.0", note = $note)]
            pub mod $old {
                pub use althing_engine::$($new)::+::*;
            }
        )*};
    }

    moved! {
        acknowledgements => session::stream::acknowledgements, "moved to `session::stream`";
        handover => session::transfer::handover, "moved to `session::transfer`";
        pressure => session::pressure, "moved to `session::pressure`";
        roster_pushes => session::state::roster_pushes, "moved to `session::state`";
        session => session::state, "moved to `session::state`";
        session_handle => session::handle, "moved to `session::handle`";
        stream_records => session::stream::records, "moved to `session::stream::records`";
    }
}

/// The modules: one specification each.
pub mod modules {
    pub use althing_admin::operations::ad_hoc::REGISTRY;
    pub use althing_engine::core::capabilities::Capabilities;
    pub use althing_engine::core::offer::{Offered, info};
    pub use althing_modules::*;
}

/// The sockets for clients, components, browsers and other servers.
pub mod net {
    pub use althing_base::tls::{self, certificate, sni};
    pub use althing_engine::session::transfer::resume;
    pub use althing_net::*;

    /// The steps of a login.
    pub mod login {
        pub use althing_engine::session::bind::{bind, bind_with};
        pub use althing_net::login::*;
    }
}
