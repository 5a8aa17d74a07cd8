//! Fuzzes the translation of ejabberd's and Prosody's configurations. Arbitrary text must not make it panic or exceed its limits.
#![no_main]

use std::io;
use std::path::{Path, PathBuf};

use libfuzzer_sys::fuzz_target;

#[allow(dead_code, unused_imports, reason = "the target uses only a part of the included module")]
#[path = "../../../server/moving/src/configuration/mod.rs"]
mod configuration;

/// Every file has this text, also the included ones.
struct Same<'a>(&'a str);

impl configuration::Files for Same<'_> {
    fn read(&self, _: &Path) -> io::Result<String> {
        Ok(self.0.to_owned())
    }

    fn find(&self, pattern: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(vec![pattern.to_owned()])
    }
}

fuzz_target!(|text: &str| {
    for name in ["ejabberd.yml", "prosody.cfg.lua"] {
        if let Ok(translation) = configuration::translate(Path::new(name), &Same(text)) {
            assert!(!translation.domains.is_empty());
            assert!(translation.secrets.keys().all(|file| !file.contains('/')));
        }
    }
});
