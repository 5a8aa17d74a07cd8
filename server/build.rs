//! Lists the text files of the web chat for `src/web_files.rs`.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;
use std::{env, fs};

const FOLDERS: [&str; 3] = ["lib", "page", "page/languages"];
const EXTENSIONS: [&str; 5] = [".css", ".html", ".js", ".json", ".svg"];

fn main() -> Result<(), Box<dyn Error>> {
    // Sorted, so that builds are reproducible.
    let mut paths = BTreeSet::from(["althing.js".to_owned()]);
    for folder in FOLDERS {
        println!("cargo::rerun-if-changed=web/{folder}");
        for entry in fs::read_dir(Path::new("web").join(folder))? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if !name.starts_with('.') && EXTENSIONS.iter().any(|extension| name.ends_with(extension)) {
                paths.insert(format!("{folder}/{name}"));
            }
        }
    }
    let list = format!("files!{:?}", Vec::from_iter(paths));
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("web_files.rs"), list)?)
}
