//! Reads a file up to the largest size, and makes text of its bytes.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use super::{LARGEST_FILE_MIB, TraceError};

/// The bytes at the beginning of a file that show whether it is text.
const HEAD: usize = 4096;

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
    let mut file = file.take(HEAD as u64);
    file.read_to_end(&mut bytes).map_err(fault)?;
    check_text(&bytes)?;

    // A pipe has no size, and a buffer that grows by itself can reach twice the limit. Unused pages need no memory. If the
    // reservation fails, a small trace still fits.
    if size == 0 {
        let _ = bytes.try_reserve_exact(most as usize - bytes.len());
    }
    file.set_limit(most - bytes.len() as u64);
    file.read_to_end(&mut bytes).map_err(fault)?;
    match file.into_inner().read(&mut [0]).map_err(fault)? {
        0 => Ok(bytes),
        _ => Err(TraceError::FileTooLarge),
    }
}

fn check_text(bytes: &[u8]) -> Result<(), TraceError> {
    match bytes {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Ok(()),
        _ if bytes.iter().take(HEAD).any(|byte| *byte == 0) => Err(TraceError::NotText),
        _ => Ok(()),
    }
}

/// The text in UTF-8, in UTF-16 with a byte order mark, or else in Latin-1. Each line of the result ends with `\n`. UTF-8 is
/// not copied.
pub(super) fn decode(bytes: Vec<u8>) -> Result<String, TraceError> {
    check_text(&bytes)?;
    let mut text = match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => collected(utf16(rest, u16::from_le_bytes))?,
        [0xfe, 0xff, rest @ ..] => collected(utf16(rest, u16::from_be_bytes))?,
        _ => {
            let mut bytes = bytes;
            if bytes.starts_with(b"\xef\xbb\xbf") {
                bytes.drain(..3);
            }
            String::from_utf8(bytes)
                .or_else(|latin| collected(latin.as_bytes().iter().copied().map(char::from)))?
        }
    };
    for end in ["\r\n", "\r"] {
        text = replaced(text, end, b'\n');
    }
    // `pvesh` draws its tables with this character.
    if head(&text).any(|(_, line)| line.starts_with('│')) {
        text = replaced(text, "│", b'|');
    }
    if text.trim_start().is_empty() {
        Err(TraceError::EmptyFile)
    } else {
        Ok(text)
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> impl Iterator<Item = char> + Clone {
    let units = bytes.as_chunks().0.iter().copied().map(unit);
    char::decode_utf16(units).map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER))
}

/// The text of `chars`, without spare capacity. In UTF-8 it can be larger than its file.
fn collected(chars: impl Iterator<Item = char> + Clone) -> Result<String, TraceError> {
    let size: usize = chars.clone().map(char::len_utf8).sum();
    if size as u64 > LARGEST_FILE_MIB << 20 {
        return Err(TraceError::FileTooLarge);
    }
    let mut text = String::with_capacity(size);
    text.extend(chars);
    Ok(text)
}

/// `text` with the ASCII character `to` for each `from`, in the same memory.
fn replaced(text: String, from: &str, to: u8) -> String {
    let Some(first) = text.find(from) else {
        return text;
    };
    let (mut bytes, from) = (text.into_bytes(), from.as_bytes());
    let (mut read, mut written) = (first, first);
    while let Some(&byte) = bytes.get(read) {
        let (byte, length) = if byte == from[0] && bytes[read..].starts_with(from) {
            (to, from.len())
        } else {
            (byte, 1)
        };
        bytes[written] = byte;
        (read, written) = (read + length, written + 1);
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
