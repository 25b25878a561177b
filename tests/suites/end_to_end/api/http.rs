//! A raw HTTP client, so that a test can also send invalid requests.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use serde_json::Value;

use super::description;
use crate::support::Node;

/// Longer than any time limit of the server.
const PATIENCE: Duration = Duration::from_secs(90);

/// An answer.
#[derive(Debug)]
pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    pub(crate) body: Value,
}

/// A connection to the agent's socket.
pub(crate) fn connect(node: &Node) -> UnixStream {
    let stream = UnixStream::connect(node.path("run/vm-autoscale/api.sock")).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.set_write_timeout(Some(PATIENCE)).unwrap();
    stream
}

/// The head of a request whose body has `length` bytes.
pub(crate) fn head(method: &str, path: &str, length: usize) -> String {
    format!(
        "{method} /api/v1/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n"
    )
}

/// Sends a whole request and reads the whole answer.
pub(crate) fn ask(node: &Node, method: &str, path: &str, body: &str) -> HttpResponse {
    let mut stream = connect(node);
    let request = head(method, path, body.len()) + body;
    // The server may answer and close before it has read all.
    let _ = stream.write_all(request.as_bytes());
    let answer = answer(stream);
    description::check(method, path, answer.status, &answer.body);
    answer
}

/// The same with more header lines.
pub(crate) fn ask_as(
    node: &Node,
    method: &str,
    path: &str,
    body: &str,
    headers: &[&str],
) -> HttpResponse {
    let answer = parse(&whole(node, method, path, body, headers));
    description::check(method, path, answer.status, &answer.body);
    answer
}

/// The status and the text of an answer that may be no JSON.
pub(crate) fn raw(node: &Node, method: &str, path: &str, headers: &[&str]) -> (u16, String) {
    let whole = whole(node, method, path, "", headers);
    let (status, text) = split(&whole);
    (status, text.to_owned())
}

/// A whole answer with its header.
pub(crate) fn whole(node: &Node, method: &str, path: &str, body: &str, headers: &[&str]) -> String {
    let mut stream = connect(node);
    let host = if headers.iter().any(|line| line.starts_with("Host")) {
        ""
    } else {
        "Host: localhost\r\n"
    };
    let more: String = headers.iter().map(|line| format!("{line}\r\n")).collect();
    let length = body.len();
    let request = format!(
        "{method} /api/v1/{path} HTTP/1.1\r\n{host}{more}Content-Length: {length}\r\n\r\n{body}"
    );
    // The server may answer and close before it has read all.
    let _ = stream.write_all(request.as_bytes());
    read(stream)
}

/// Reads the answer, to the end of the connection.
pub(crate) fn answer(stream: UnixStream) -> HttpResponse {
    parse(&read(stream))
}

fn read(mut stream: UnixStream) -> String {
    let mut bytes = Vec::new();
    // After a refusal the server may reset the connection.
    let _ = stream.read_to_end(&mut bytes);
    let _ = stream.shutdown(Shutdown::Both);
    String::from_utf8(bytes).unwrap()
}

fn parse(whole: &str) -> HttpResponse {
    let (status, text) = split(whole);
    HttpResponse { status, body: serde_json::from_str(text).unwrap_or(Value::Null) }
}

/// The status and the body.
fn split(whole: &str) -> (u16, &str) {
    let (head, body) = whole.split_once("\r\n\r\n").unwrap_or((whole, ""));
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    (status.unwrap_or(0), body)
}
