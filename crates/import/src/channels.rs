//! Converts the notification channels of the old tools.

use std::path::PathBuf;

use reqwest::Url;

use super::convert::{Converter, listed};
use super::draft::{OldKey, Value, from, quoted};
use super::old::{Flag, Number, Words};
use super::report::LineResult;
use super::{Options, SecretFile};
use vm_autoscale_config::{Section, Spanned};
use vm_autoscale_notify::Secret;

/// The default port of both old tools for e-mail, always with STARTTLS.
const SUBMISSION: u16 = 587;

/// Converts the predecessor's Gotify and e-mail channels, and `notification_dedup_seconds`.
pub(super) fn convert(root: &mut Section<'_>, options: &Options, converter: &mut Converter) {
    let repeat = root.value::<Number>("notification_dedup_seconds");
    let seconds = |number: &Number| format!("{}s", number.0);
    converter.value(repeat.as_ref(), "notify.repeat_after", seconds, None);
    gotify(root.section("gotify").secret(), options, converter);
    mail(root.section("alerts").secret(), options, converter);
}

/// A channel of the new file.
struct Channel<'c> {
    name: &'static str,
    options: &'c Options,
    converter: &'c mut Converter,
}

impl Channel<'_> {
    fn key(&self, key: &str) -> String {
        format!("notify.channels.{}.{key}", self.name)
    }

    fn add(&mut self, key: &str, text: impl Into<String>, from: OldKey, why: Option<&str>) {
        let value = Value::new(self.key(key), text, from).new_meaning(why);
        self.converter.draft.add(value.hidden());
    }

    fn text(&mut self, key: &str, old: Option<&Spanned<Words>>) {
        if let Some(old) = self.value(old) {
            self.add(key, quoted(&old.value.0), from(old), None);
        }
    }

    /// Adds the URL of a server. A login in the URL is removed, because the command prints the new file.
    fn url(&mut self, old: Option<&Spanned<Words>>) {
        let Some(old) = self.value(old) else {
            return;
        };
        let Some(url) = without_login(&old.value.0) else {
            return self.text("url", Some(old));
        };
        let why = "the URL has a login, and this command prints no secrets: add the login to the new file yourself";
        let value = Value::new(self.key("url"), quoted(url.as_str()), from(old));
        self.converter.draft.add(value.incomplete(why).hidden());
    }

    /// Adds the recipients of e-mail, except those with an environment variable.
    fn recipients(&mut self, old: Option<&Spanned<Vec<Spanned<Words>>>>) {
        if let Some(old) = old {
            let known = old.value.iter().filter_map(|one| self.value(Some(one)));
            let items = listed(&known.collect::<Vec<_>>(), |one| quoted(&one.value.0));
            self.add("to", items, from(old), None);
        }
    }

    /// Adds the port of the mail server. `default` names the source of the port if the old file has none.
    fn port(&mut self, old: Option<&Spanned<Number>>, default: &str) {
        let (number, place) = match old {
            Some(port) => (port.value.0.to_string(), from(port)),
            None => (SUBMISSION.to_string(), (None, default.to_owned())),
        };
        self.add("port", number, place, None);
    }

    /// Moves a secret to a separate file.
    fn secret(&mut self, key: &str, old: Option<&Spanned<Words>>) {
        let Some(old) = old.filter(|old| !old.value.0.is_empty()) else {
            return;
        };
        let path = self.options.secrets.join(format!("{}.{key}", self.name));
        self.converter.draft.add(secret_value(self.key(key), path, old));
    }

    /// `old`, if it is not empty and not an environment variable of the old service.
    fn value<'o>(&mut self, old: Option<&'o Spanned<Words>>) -> Option<&'o Spanned<Words>> {
        let old = old.filter(|old| !old.value.0.is_empty())?;
        if !is_variable(&old.value.0) {
            return Some(old);
        }
        let why = "the new file does not support environment variables: write the value";
        let line = old.place.line;
        self.converter.line(line, LineResult::LeftOut, &old.path, why);
        None
    }

    /// Adds the type, and all severities, because the old agent reported every change.
    fn begin<T>(&mut self, kind: &str, on: &Spanned<T>) {
        self.add("type", kind, from(on), None);
        let why = "reports every change, as before; without this key only problems and recoveries";
        let all = "[info, notice, warning, error]";
        self.add("severities", all, from(on), Some(why));
    }
}

/// Converts the channels in the section `DEFAULT` of proxmox-lxc-autoscale. That tool uses a channel if the
/// address and the secret of the channel are set.
pub(super) fn convert_lxc_channels(
    section: &mut Section<'_>,
    options: &Options,
    converter: &mut Converter,
) {
    // The old tool also ignores empty texts.
    let mut words = |key| section.value::<Words>(key).filter(|words| !words.value.0.is_empty());
    let [url, token, push] =
        ["gotify_url", "gotify_token", "uptime_kuma_webhook_url"].map(&mut words);
    let [server, user, password, sender] =
        ["smtp_server", "smtp_username", "smtp_password", "smtp_from"].map(&mut words);
    let port = section.value::<Number>("smtp_port");
    let to = section.list::<Words>("smtp_to");
    if let Some(url) = &url
        && let Some(_) = &token
    {
        let mut gotify = Channel { name: "gotify", options, converter: &mut *converter };
        gotify.begin("gotify", url);
        gotify.url(Some(url));
        gotify.secret("token", token.as_ref());
    } else if let Some(url) = &url {
        left_out(url, "gotify_token", converter);
    }
    if let Some(server) = &server
        && let Some(_) = &user
        && let Some(_) = &password
    {
        let mut mail = Channel { name: "mail", options, converter: &mut *converter };
        mail.begin("smtp", server);
        mail.text("server", Some(server));
        mail.add("tls", "starttls", from(server), None);
        mail.port(port.as_ref(), "default of DEFAULT.smtp_port");
        mail.text("username", user.as_ref());
        mail.secret("password", password.as_ref());
        mail.text("from", sender.as_ref());
        mail.recipients(to.as_ref());
    } else if let Some(server) = &server {
        left_out(server, "smtp_username or smtp_password", converter);
    }
    if let Some(push) = &push {
        heartbeat(push, options, converter);
    }
}

/// Reports a channel whose secret is not in the file. The old tool can also read it from its environment.
fn left_out(server: &Spanned<Words>, missing: &str, converter: &mut Converter) {
    let why = format!("{missing} is not in the file: the channel is not converted");
    converter.line(server.place.line, LineResult::LeftOut, &server.path, why);
}

/// Converts the URL of Uptime Kuma to the heartbeat, because Uptime Kuma expects a call at regular intervals. The
/// old tool called the URL for each change.
fn heartbeat(url: &Spanned<Words>, options: &Options, converter: &mut Converter) {
    let mut value =
        secret_value("notify.heartbeat.url".to_owned(), options.secrets.join("heartbeat.url"), url);
    if !is_variable(&url.value.0) {
        value = value
            .hidden()
            .new_meaning("called every minute while the agent is healthy, and not for each change");
    }
    converter.draft.add(value);
}

/// The value of `key` for the secret `old`, which moves to the file `path`. The value of an environment variable is not
/// known: an admin has to write that file.
fn secret_value(key: String, path: PathBuf, old: &Spanned<Words>) -> Value {
    let text = format!("{{file: {}}}", quoted(&path.display().to_string()));
    let value = Value::new(key, text, from(old));
    if is_variable(&old.value.0) {
        return value.incomplete("the new file does not support environment variables: put the value into the file named above, mode 0600");
    }
    let secret = Secret::new(old.value.0.clone());
    value
        .with_secret(SecretFile { path, secret })
        .with_explanation("moved to a file with mode 0600")
}

/// The URL `text` without its user name and password; `None` if it has neither, or is not a URL.
fn without_login(text: &str) -> Option<Url> {
    let old: Url = text.parse().ok()?;
    let mut new = old.clone();
    new.set_username("").and(new.set_password(None)).ok()?;
    (new != old).then_some(new)
}

/// Whether `text` has a variable, such as `${TOKEN}` or `https://${HOST}`.
fn is_variable(text: &str) -> bool {
    text.split_once("${").is_some_and(|(_, rest)| rest.contains('}'))
}

/// The key that turned the channel on. Reports a channel that was off.
fn switched_on(
    section: &mut Section<'_>,
    key: &'static str,
    name: &str,
    converter: &mut Converter,
) -> Option<Spanned<Flag>> {
    let on = section.value::<Flag>(key).filter(|on| on.value.0);
    if on.is_none() && !section.is_empty() {
        let why = format!("{key} is not true: the channel is not converted");
        converter.line(section.place().line, LineResult::Carried, name, why);
    }
    on
}

fn gotify(mut section: Section<'_>, options: &Options, converter: &mut Converter) {
    let url = section.value::<Words>("server_url");
    let token = section.value::<Words>("app_token");
    let priority = section.value::<Number>("priority");
    if let Some(on) = switched_on(&mut section, "enabled", "gotify", converter) {
        let mut channel = Channel { name: "gotify", options, converter };
        channel.begin("gotify", &on);
        channel.url(url.as_ref());
        channel.secret("token", token.as_ref());
        if let Some(priority) = priority {
            let why = "for all messages; without this key the priority depends on the severity";
            let text = priority.value.0.to_string();
            channel.add("priority", text, from(&priority), Some(why));
        }
    }
    section.finish();
}

fn mail(mut section: Section<'_>, options: &Options, converter: &mut Converter) {
    // Read all keys first, so that `finish` does not report those of a disabled channel as unknown.
    let to = section.list::<Words>("email_recipient");
    let server = section.value::<Words>("smtp_server");
    let port = section.value::<Number>("smtp_port");
    let user = section.value::<Words>("smtp_user");
    let password = section.value::<Words>("smtp_password");
    if let Some(on) = switched_on(&mut section, "email_enabled", "alerts", converter) {
        let Some(server) = server.filter(|server| !server.value.0.is_empty()) else {
            let why = "the server is missing: the channel is not converted";
            section.fault("smtp_server", why);
            return section.finish();
        };
        let mut channel = Channel { name: "mail", options, converter };
        channel.begin("smtp", &on);
        channel.text("server", Some(&server));
        channel.add("tls", "starttls", from(&server), None);
        channel.port(port.as_ref(), "default of alerts.smtp_port");
        // A login is converted only if it has a password.
        let password = password.filter(|password| !password.value.0.is_empty());
        if password.is_some() {
            channel.text("username", user.as_ref());
            channel.secret("password", password.as_ref());
        }
        // The predecessor has no key for the sender: it uses the user name.
        let recipient =
            to.as_ref().and_then(|to| to.value.iter().find(|one| !is_variable(&one.value.0)));
        let sender = user.filter(|user| user.value.0.contains('@'));
        match (&sender, recipient) {
            (None, Some(recipient)) => {
                let why =
                    "smtp_user, the old sender, is not an address: the first recipient is used";
                let address = quoted(&recipient.value.0);
                channel.add("from", address, from(recipient), Some(why));
            }
            (sender, _) => channel.text("from", sender.as_ref()),
        }
        channel.recipients(to.as_ref());
    }
    section.finish();
}
