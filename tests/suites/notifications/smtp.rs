//! E-mail through a real SMTP server, and everything that can go wrong with one.

use vm_autoscale_notify::{
    Kind, Login, NodeContext, Notifier, Secret, SecretSource, SendResult, Settings, Smtp, SmtpTls,
    test as test_channels,
};

use super::servers::Server;
use super::{answer, around, eventually, only, refused, send_through};

const PASSWORD: &str = "correct horse";

pub(crate) fn smtp(server: &Server) -> Smtp {
    Smtp {
        server: "127.0.0.1".to_owned(),
        port: server.port,
        tls: SmtpTls::None,
        login: None,
        ehlo: None,
        from: Some("vm-autoscale on pve1 <pve1@example.com>".to_owned()),
        to: vec!["admin@example.com".to_owned()],
        ca_file: None,
    }
}

pub(crate) fn login(password: &str) -> Option<Login> {
    Some(Login {
        username: "pve1".to_owned(),
        password: SecretSource::Inline(Secret::new(password)),
    })
}

/// The value of a header of a raw mail, folded lines joined.
pub(crate) fn header(mail: &serde_json::Value, name: &str) -> Option<String> {
    let raw = mail["mail"].as_str().unwrap();
    let head = raw.split("\r\n\r\n").next().unwrap().replace("\r\n ", " ");
    let mut lines = head.lines();
    lines.find_map(|line| line.strip_prefix(&format!("{name}: ")).map(str::to_owned))
}

fn settings(smtp: Smtp) -> Settings {
    only(Kind::Smtp(smtp))
}

#[tokio::test]
#[ignore = "needs python3-aiosmtpd"]
async fn a_mail_has_what_a_mail_must_have() {
    let server = Server::smtp(&[]);
    let spool = tempfile::tempdir().unwrap();
    send_through(&settings(smtp(&server)), spool.path(), &[refused(101, "web", "no")]).await;
    let mail = server.single();
    assert_eq!(mail["from"], "pve1@example.com");
    assert_eq!(mail["to"][0], "admin@example.com");
    assert_eq!(header(&mail, "Date").unwrap(), "Tue, 24 Nov 2026 10:20:10 +0000");
    let id = header(&mail, "Message-ID").unwrap();
    assert!(id.starts_with("<1795515610000000-pve1@") && id.ends_with('>'), "{id}");
    assert_eq!(header(&mail, "Auto-Submitted").unwrap(), "auto-generated");
    assert_eq!(header(&mail, "X-VM-Autoscale-Severity").unwrap(), "warning");
    assert_eq!(header(&mail, "X-VM-Autoscale-Repeat"), None);
    let content_type = header(&mail, "Content-Type").unwrap();
    assert!(content_type.starts_with("multipart/alternative"), "{content_type}");
    let raw = mail["mail"].as_str().unwrap();
    let plain = raw.find("Content-Type: text/plain; charset=utf-8").unwrap();
    let html = raw.find("Content-Type: text/html; charset=utf-8").unwrap();
    assert!(plain < html, "the richest part comes last (RFC 2046, 5.1.4)");
}

#[tokio::test]
#[ignore = "needs python3-aiosmtpd"]
async fn the_node_greets_with_the_full_name_of_its_hosts_file_or_the_one_that_is_written() {
    let server = Server::smtp(&[]);
    let root = tempfile::tempdir().unwrap();
    std::fs::create_dir(root.path().join("etc")).unwrap();
    let hosts = "127.0.0.1 localhost\n192.0.2.1 pve1.example.com pve1\n";
    std::fs::write(root.path().join("etc/hosts"), hosts).unwrap();
    let around = NodeContext { root: root.path().to_owned(), ..around() };
    for ehlo in [None, Some("mail.example.com".to_owned())] {
        let channel = Smtp { ehlo, from: None, ..smtp(&server) };
        test_channels(&settings(channel), None, &around).await.unwrap();
    }
    let mails = server.record();
    assert_eq!(mails[0]["ehlo"], "pve1.example.com");
    assert_eq!(mails[0]["from"], "vm-autoscale@pve1.example.com");
    assert_eq!(mails[1]["ehlo"], "mail.example.com");
}

#[tokio::test]
#[ignore = "needs python3-aiosmtpd"]
async fn one_unknown_recipient_does_not_keep_the_mail_from_the_others() {
    let server = Server::smtp(&["--unknown", "gone@example.com"]);
    let spool = tempfile::tempdir().unwrap();
    let to = ["first@example.com", "gone@example.com", "last@example.com"];
    let three = Smtp { to: to.map(str::to_owned).into(), ..smtp(&server) };
    let SendResult::Refused { why } = answer(Kind::Smtp(three.clone())).await else {
        panic!("the unknown recipient is a fault");
    };
    assert!(why.contains("<gone@example.com>") && why.contains("550"), "{why}");
    let notifier = Notifier::start(&settings(three), spool.path(), around());
    notifier.notify(&refused(101, "web", "no"));
    eventually("the others have the mail", || server.record().len() == 4).await;
    // The second attempt skips the recipients of the first.
    notifier.stop(super::PATIENCE).await;
    let mails = server.record();
    let got: Vec<_> = mails.iter().map(|mail| mail["to"][0].clone()).collect();
    let both = ["first@example.com", "last@example.com"];
    assert_eq!(got, [both, both].concat());
}

#[tokio::test]
#[ignore = "needs python3-aiosmtpd"]
async fn a_greylisted_mail_arrives_at_the_next_attempt() {
    let server = Server::smtp(&["--greylist", "2"]);
    let spool = tempfile::tempdir().unwrap();
    let first = answer(Kind::Smtp(smtp(&server))).await;
    assert!(first.failure_text().unwrap().contains("Greylisted"), "{first:?}");
    let notifier = Notifier::start(&settings(smtp(&server)), spool.path(), around());
    notifier.notify(&refused(101, "web", "no"));
    eventually("the mail arrives", || server.record().len() == 1).await;
    notifier.stop(super::PATIENCE).await;
    assert_eq!(header(&server.single(), "X-VM-Autoscale-Repeat"), None);
}

#[tokio::test]
#[ignore = "needs python3-aiosmtpd"]
async fn a_connection_lost_in_the_middle_of_the_mail_is_tried_again_and_marked() {
    let server = Server::smtp(&["--drop-in-data", "1"]);
    let spool = tempfile::tempdir().unwrap();
    let notifier = Notifier::start(&settings(smtp(&server)), spool.path(), around());
    notifier.notify(&refused(101, "web", "no"));
    eventually("the mail arrives", || server.record().len() == 1).await;
    notifier.stop(super::PATIENCE).await;
    assert_eq!(header(&server.single(), "X-VM-Autoscale-Repeat").unwrap(), "yes");
}

#[tokio::test]
#[ignore = "needs python3-aiosmtpd"]
async fn a_mail_that_arrived_without_a_word_comes_twice_with_the_same_id_and_a_mark() {
    let server = Server::smtp(&["--drop-after-data", "1"]);
    let spool = tempfile::tempdir().unwrap();
    let notifier = Notifier::start(&settings(smtp(&server)), spool.path(), around());
    notifier.notify(&refused(101, "web", "no"));
    eventually("the mail arrives again", || server.record().len() == 2).await;
    notifier.stop(super::PATIENCE).await;
    let mails = server.record();
    assert_eq!(mails.len(), 2);
    assert_eq!(header(&mails[0], "Message-ID"), header(&mails[1], "Message-ID"));
    let marks: Vec<_> = mails.iter().map(|mail| header(mail, "X-VM-Autoscale-Repeat")).collect();
    assert_eq!(marks, [None, Some("yes".to_owned())]);
}

#[tokio::test]
#[ignore = "needs python3-aiosmtpd"]
async fn a_refused_login_needs_an_admin_and_shows_no_password() {
    let server = Server::smtp(&["--login", &format!("pve1:{PASSWORD}")]);
    let with = |password: &str| Kind::Smtp(Smtp { login: login(password), ..smtp(&server) });
    let SendResult::Refused { why } = answer(with("wrong-password")).await else {
        panic!("a wrong password needs an admin");
    };
    assert!(why.contains("535") && !why.contains("wrong-password"), "{why}");
    assert!(server.record().is_empty());
    assert_eq!(answer(with(PASSWORD)).await, SendResult::Delivered);
    assert_eq!(server.single()["user"], "pve1");
}

#[tokio::test]
#[ignore = "needs python3-aiosmtpd"]
async fn a_vm_whose_name_is_a_header_adds_none() {
    let server = Server::smtp(&[]);
    let spool = tempfile::tempdir().unwrap();
    let name = "web\r\nBcc: everybody@example.com\r\n\r\n<script>alert(1)</script>";
    let why = "no\r\n.\r\nMAIL FROM:<evil@example.com>\r\n".repeat(30_000);
    send_through(&settings(smtp(&server)), spool.path(), &[refused(101, name, &why)]).await;
    let mail = server.single();
    assert_eq!(mail["to"].as_array().unwrap().len(), 1);
    assert_eq!(header(&mail, "Bcc"), None);
    let raw = mail["mail"].as_str().unwrap();
    assert!(raw.len() < 40_000, "{} bytes", raw.len());
    let (_, html) = raw.split_once("Content-Type: text/html").unwrap();
    assert!(html.contains("&lt;script&gt;") && !html.contains("<script>"), "{html}");
    // Without the line breaks of the encoding, which can be before any word.
    let text = raw.replace("=\r\n", "").replace("=\n", "");
    let forged = |line: &str| line.starts_with("Bcc") || line.starts_with("MAIL FROM");
    assert!(!text.lines().any(forged), "{text:.2000}");
}
