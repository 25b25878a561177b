//! Reads a file up to the largest size, and makes text of its bytes.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use super::{LARGEST_FILE_MIB, TraceError};

/// The bytes of the file `path`, which can be a pipe.
pub fn contents(path: &Path) -> Result<Vec<u8>, TraceError> {
    let fault = |e: std::io::Error| TraceError::Io(e.to_string());
    let most = LARGEST_FILE_MIB << 20;
    let file = File::open(path).map_err(fault)?;
    let size = file.metadata().map_err(fault)?.len();
    if size > most {
        return Err(TraceError::FileTooLarge);
    }
    let mut bytes = Vec::with_capacity(size as usize);

    // A pipe has no size, and a buffer that grows by itself can reach twice the limit. Unused pages need no memory. If the
    // reservation fails, a small trace still fits.
    if size == 0 {
        let _ = bytes.try_reserve_exact(most as usize + 1);
    }
    file.take(most + 1).read_to_end(&mut bytes).map_err(fault)?;
    if bytes.len() as u64 > most {
        return Err(TraceError::FileTooLarge);
    }
    Ok(bytes)
}

/// The text in UTF-8, or in UTF-16 with a byte order mark. Each line of the result ends with `\n`.
pub(super) fn decode(bytes: &[u8]) -> Result<String, TraceError> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed || text.contains('\0') {
        return Err(TraceError::NotText);
    }
    if text.len() as u64 > LARGEST_FILE_MIB << 20 {
        return Err(TraceError::FileTooLarge);
    }
    let mut text = text.into_owned();
    for end in ["\r\n", "\r"] {
        text = replaced(text, end, b'\n');
    }
    // `pvesh` draws its tables with this character.
    if head(&text).any(|(_, line)| line.starts_with('│')) {
        text = replaced(text, "│", b'|');
    }
    if text.trim_start().is_empty() { Err(TraceError::EmptyFile) } else { Ok(text) }
}

/// `text` with the ASCII character `to` for each `from`, in the same memory.
fn replaced(text: String, from: &str, to: u8) -> String {
    let Some(first) = text.find(from) else {
        return text;
    };
    let mut bytes = text.into_bytes();
    let from = from.as_bytes();
    let mut read = first;
    let mut written = first;
    while let Some(&byte) = bytes.get(read) {
        let (byte, length) = if byte == from[0] && bytes[read..].starts_with(from) {
            (to, from.len())
        } else {
            (byte, 1)
        };
        bytes[written] = byte;
        read += length;
        written += 1;
    }
    bytes.truncate(written);
    // Cannot fail: whole characters were replaced.
    String::from_utf8(bytes).unwrap_or_default()
}

/// The first lines of `text` with their offsets. Of a very long line, only the beginning is returned.
pub(super) fn head(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let text = &text[..text.floor_char_boundary((super::LARGEST_ROW_MIB << 20) as usize)];
    let lines = text.split('\n').take(super::HEAD_LINES);
    lines.scan(0, |offset, line| {
        let start = std::mem::replace(offset, *offset + line.len() + 1);
        Some((start, line))
    })
}
