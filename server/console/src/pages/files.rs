//! Uploaded files: finds them by URL, owner or size, and deletes them.

use althing_admin::operations::files::{ListFiles, TakeDownFile, UploadedFile};

use super::parts::{listing, more, post_form, size, time, user_link};
use crate::prelude::*;

pub(super) const SECTION: Section = Section {
    title: "Files",
    path: "/console/files",
    needs: ALL,
    routes: &[get!("/console/files", show), post!("/console/files", delete)],
};

const PATH: &str = "/console/files";
const SIZES: [(&str, &str); 4] = [
    ("", "Any"),
    ("1048576", "1 MiB or more"),
    ("10485760", "10 MiB or more"),
    ("52428800", "50 MiB or more"),
];

async fn show(visit: Visit) -> Answer {
    let visit = &visit;
    let (link, owner) = match visit.optional("search") {
        Some(text) if text.contains('/') => (Some(text), None),
        other => (None, other),
    };
    let min_size = visit.number("min_size")?;
    let after = visit.optional("after");
    let list = match visit.read(ListFiles { owner, url: link, min_size, after, limit: Limit(50) }).await {
        Ok(page) => {
            let head = ["Name", "Owner", "Size", "Uploaded", "Expires", ""];
            let rows = page.items.iter().map(|file| row(visit, file));
            html! {
                (listing(&head, rows, "No files match on this page. Search for a download URL or a user's address."))
                (more(visit, PATH, &["search", "min_size"], "after", page.next.as_deref()))
            }
        }
        Err(error) => ui::failure(&error),
    };
    let sizes = ui::select("Size", "min_size", &SIZES, &visit.field("min_size"));
    let body = html! { (ui::search(visit, "search", "URL or owner", &sizes)) section.card { (list) } };
    Ok(Reply::page(SECTION.title, body))
}

fn row(visit: &Visit, file: &UploadedFile) -> Html {
    let form = post_form(PATH, "delete", "Delete")
        .hidden("id", &file.id)
        .confirm(format!("Delete {} of {}? This cannot be undone.", file.name, file.owner))
        .command("althing file delete {id}");
    html! {
        td { (file.name) }
        td { (user_link(visit, &file.owner)) }
        td { (size(file.size)) }
        td { (time(Some(file.uploaded))) }
        td { (time(file.expires)) }
        td { (form.dialog(visit)) }
    }
}

async fn delete(visit: Visit) -> Answer {
    visit.run(TakeDownFile { url: visit.field("id") }).await?;
    Ok(Reply::done(url(PATH, &[]), "File deleted."))
}
