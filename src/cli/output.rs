//! The output formats of commands: text, or data for programs as with `pvesh`.

use std::io::{self, Write};

use serde::Serialize;

/// An output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum OutputFormat {
    /// Text.
    #[default]
    Text,
    /// One line of JSON.
    Json,
    /// Indented JSON.
    JsonPretty,
    /// YAML.
    Yaml,
}

impl OutputFormat {
    /// Writes `data` in this format. The format text calls `text` instead.
    pub fn print<W: Write + ?Sized>(
        self,
        out: &mut W,
        data: &impl Serialize,
        text: impl FnOnce(&mut W) -> io::Result<()>,
    ) -> io::Result<()> {
        match self {
            Self::Text => text(out),
            Self::Json => {
                serde_json::to_writer(&mut *out, data)?;
                writeln!(out)
            }
            Self::JsonPretty => {
                serde_json::to_writer_pretty(&mut *out, data)?;
                writeln!(out)
            }
            Self::Yaml => serde_yaml::to_writer(out, data).map_err(io::Error::other),
        }
    }
}
