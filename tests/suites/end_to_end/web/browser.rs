//! Chromium, driven by the W3C's WebDriver protocol through chromedriver.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use nix::unistd::Uid;
use serde_json::{Value, json};

use crate::server::{Server, reserve_port};
use crate::support::{Scratch, eventually};

/// The driver's default of 30 s is too short while several browsers share two cores.
const SCRIPT_TIMEOUT_MS: u32 = 180_000;

/// A window. It ends when it is dropped.
pub(super) struct Browser {
    _driver: Server,
    port: u16,
    session: String,
    /// The folder for the files that the browser writes.
    _home: Scratch,
}

impl Browser {
    /// Opens a window of this width, in light or dark colours.
    pub(super) fn open(width: u32, is_dark: bool) -> Self {
        let home = Scratch::new();
        let port = reserve_port();
        let arguments = [format!("--port={port}")];
        let mut browser = Self {
            _driver: Server::start("chromedriver", &arguments, port, home.path()),
            port,
            session: String::new(),
            _home: home,
        };
        let mut flags = vec!["--headless=new", "--disable-gpu", "--disable-quic", "--no-first-run"];
        flags.extend([
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
        ]);
        if Uid::effective().is_root() {
            // Chromium's own sandbox does not start as root.
            flags.push("--no-sandbox");
        }
        let wanted = json!({"capabilities": {"alwaysMatch": {
            "browserName": "chrome", "acceptInsecureCerts": true, "timeouts": {"script": SCRIPT_TIMEOUT_MS},
            "goog:chromeOptions": {"args": flags}, "goog:loggingPrefs": {"browser": "ALL"}}}});
        let session = browser.call("POST", "", &wanted);
        browser.session = format!("/{}", session["sessionId"].as_str().unwrap());
        browser.emulate(width, is_dark);
        browser
    }

    /// Changes the size of the window.
    pub(super) fn resize(&self, width: u32, height: u32) {
        let size = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 500});
        self.devtools("Emulation.setDeviceMetricsOverride", &size);
    }

    /// Changes the width and the colours.
    pub(super) fn emulate(&self, width: u32, is_dark: bool) {
        self.resize(width, 900);
        let scheme = if is_dark { "dark" } else { "light" };
        let features = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        self.devtools("Emulation.setEmulatedMedia", &features);
    }

    /// The driver's answer.
    #[track_caller]
    fn call(&self, method: &str, path: &str, body: &Value) -> Value {
        self.answer(method, path, body).unwrap_or_else(|error| panic!("{method} {path}: {error}"))
    }

    /// The driver's answer, or its error.
    fn answer(&self, method: &str, path: &str, body: &Value) -> Result<Value, Value> {
        let body = if method == "GET" { String::new() } else { body.to_string() };
        let request = format!(
            "{method} /session{}{path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
            self.session,
            body.len()
        );
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        // The driver keeps the connection open, whatever it is asked for.
        let mut reader = BufReader::new(stream);
        let (mut head, mut length) = (String::new(), 0);
        while !head.ends_with("\r\n\r\n") {
            let begin = head.len();
            assert!(reader.read_line(&mut head).unwrap() > 0, "no answer");
            let line = head[begin..].to_lowercase();
            if let Some(value) = line.strip_prefix("content-length:") {
                length = value.trim().parse().unwrap();
            }
        }
        let mut body = vec![0; length];
        reader.read_exact(&mut body).unwrap();
        let value = serde_json::from_slice::<Value>(&body).unwrap()["value"].clone();
        if head.contains(" 200 ") { Ok(value) } else { Err(value) }
    }

    fn devtools(&self, command: &str, parameters: &Value) -> Value {
        self.call("POST", "/goog/cdp/execute", &json!({"cmd": command, "params": parameters}))
    }

    /// Runs a script in each page that is opened from now on, before the page's own.
    pub(super) fn before_each_page(&self, script: &str) {
        let script = json!({"source": script});
        self.devtools("Page.addScriptToEvaluateOnNewDocument", &script);
    }

    pub(super) fn go(&self, url: &str) {
        self.call("POST", "/url", &json!({"url": url}));
    }

    /// Logs in as Proxmox VE's page does, and opens `url`.
    pub(super) fn go_as(&self, ticket: &str, url: &str) {
        let cookie = json!({"name": "PVEAuthCookie", "value": ticket, "url": url, "secure": true, "sameSite": "Lax"});
        self.devtools("Network.setCookie", &cookie);
        self.go(url);
    }

    /// Runs a script and returns its result.
    #[track_caller]
    pub(super) fn run(&self, script: &str) -> Value {
        self.call("POST", "/execute/sync", &json!({"script": script, "args": []}))
    }

    /// The result of a script's promise.
    #[track_caller]
    pub(super) fn wait_for(&self, promise: &str) -> Value {
        let script =
            format!("const done = arguments[0]; ({promise}).then(done, e => done(String(e)))");
        self.call("POST", "/execute/async", &json!({"script": script, "args": []}))
    }

    /// The text that can be read.
    pub(super) fn text(&self) -> String {
        self.run("return document.body.innerText").as_str().unwrap_or_default().to_owned()
    }

    /// Waits until the page says `text`.
    #[track_caller]
    pub(super) fn says(&self, text: &str) {
        let mut last = String::new();
        let shown = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            eventually(text, || {
                last = self.text();
                last.contains(text)
            });
        }));
        assert!(shown.is_ok(), "the page does not say {text:?}, but:\n{}", self.text());
    }

    /// Clicks on the first button or link with this text, with the mouse.
    #[track_caller]
    pub(super) fn click(&self, text: &str) {
        let find = json!({"using": "xpath", "value": format!("//*[self::a or self::button][normalize-space()='{text}']")});
        eventually(text, || {
            let found = self.call("POST", "/elements", &find)[0].clone();
            let id = found.as_object().and_then(|ids| ids.values().next());
            // The page can replace the element meanwhile.
            id.and_then(Value::as_str).is_some_and(|id| {
                let click = format!("/element/{id}/click");
                self.answer("POST", &click, &json!({})).is_ok()
            })
        });
    }

    /// Presses keys, one after the other: letters, or the code points that WebDriver has for others.
    pub(super) fn press(&self, keys: &str) {
        let strokes = keys.chars().flat_map(|key| {
            let key = key.to_string();
            [json!({"type": "keyDown", "value": key}), json!({"type": "keyUp", "value": key})]
        });
        let strokes: Vec<Value> = strokes.collect();
        self.call(
            "POST",
            "/actions",
            &json!({"actions": [{"type": "key", "id": "keys", "actions": strokes}]}),
        );
    }

    /// Replaces the text of the editor, as typing does.
    pub(super) fn write_into_the_editor(&self, text: &str) {
        self.run(&format!(
            "const area = document.querySelector('textarea'); area.value = {text:?};
             area.dispatchEvent(new Event('input', {{bubbles: true}}))"
        ));
    }

    /// Moves the mouse over the first chart until the chart describes a change. Returns that description.
    pub(super) fn hover_over_a_change(&self) -> String {
        let plot = self.run(
            "const {left, top, width, height} = document.querySelector('.u-over').getBoundingClientRect();
             return {left, width, y: top + height / 2}",
        );
        let at = |name: &str| plot[name].as_f64().unwrap();
        for step in 30..100 {
            let x = at("left") + at("width") * f64::from(step) / 100.0;
            let mouse = json!({"type": "mouseMoved", "x": x, "y": at("y")});
            self.devtools("Input.dispatchMouseEvent", &mouse);
            let text = self.run("return document.querySelector('.tip')?.innerText ?? ''");
            let text = text.as_str().unwrap();
            if text.contains('→') {
                return text.to_owned();
            }
        }
        panic!("no change is reported beside the pointer");
    }

    /// Goes on in the window that was opened last.
    pub(super) fn newest_window(&self) {
        let mut windows = Vec::new();
        eventually("there is another window", || {
            let handles = self.call("GET", "/window/handles", &Value::Null);
            windows = handles.as_array().unwrap().clone();
            windows.len() > 1
        });
        self.call("POST", "/window", &json!({"handle": windows.last()}));
    }

    /// Closes this window and goes on in the first.
    pub(super) fn close_window(&self) {
        let left = self.call("DELETE", "/window", &json!({}));
        self.call("POST", "/window", &json!({"handle": left[0]}));
    }

    /// Errors that the browser reported: of scripts, and of the page's own content security policy.
    pub(super) fn complaints(&self) -> Vec<String> {
        let entries = self.call("POST", "/se/log", &json!({"type": "browser"}));
        let entries = entries.as_array().unwrap().iter();
        let severe = entries.filter(|entry| entry["level"] == "SEVERE");
        severe.map(|entry| entry["message"].as_str().unwrap().to_owned()).collect()
    }

    /// A picture of the whole page or of the window, in the format that the file's name ends with.
    pub(super) fn picture(&self, path: &Path, is_whole: bool) {
        let format = path.extension().unwrap().to_str();
        let taken = self.devtools(
            "Page.captureScreenshot",
            &json!({"captureBeyondViewport": is_whole, "format": format, "optimizeForSpeed": false}),
        );
        let picture = openssl::base64::decode_block(taken["data"].as_str().unwrap()).unwrap();
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, picture).unwrap();
    }

    /// The violations that axe-core finds for users of a screen reader or a keyboard.
    pub(super) fn barriers(&self) -> String {
        let axe = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("target/axe/package/axe.min.js");
        let script = fs::read_to_string(&axe)
            .unwrap_or_else(|e| panic!("{}: {e}: see .ci/run", axe.display()));
        self.run(&script);
        let found = self.wait_for(
            "axe.run().then(r => r.violations.map(v => v.id + ': ' + v.nodes[0].html).join('\\n'))",
        );
        found.as_str().unwrap().to_owned()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.call("DELETE", "", &json!({}));
        }
    }
}
