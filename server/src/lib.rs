//! The program `althing`: its command line, and the files of the web chat.

pub mod cli;
mod web_files;
