use std::sync::Arc;

use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

fn headers(lines: &[(&'static str, &str)]) -> HeaderMap {
    let line = |(name, value): &(&'static str, &str)| {
        (HeaderName::from_static(name), HeaderValue::from_bytes(value.as_bytes()).unwrap())
    };
    lines.iter().map(line).collect()
}

fn read(lines: &[(&'static str, &str)]) -> Result<Option<Credential>, AccessError> {
    Credential::read(&headers(lines))
}

#[test]
fn a_ticket_or_a_token_in_either_form_is_a_credential_and_shows_nowhere() {
    let credential = Credential::Token("alice@pve!ci=1111".to_owned());
    let token = Ok(Some(credential.clone()));
    assert_eq!(read(&[("authorization", "PVEAPIToken=alice@pve!ci=1111")]), token);
    assert_eq!(read(&[("authorization", "PVEAPIToken alice@pve!ci=1111")]), token);
    let cookies = "PVELangCookie=en; PVEAuthCookie=PVE:alice@pve:6B0E1F5E::c2ln";
    let ticket = read(&[("cookie", cookies)]).unwrap().unwrap();
    assert_eq!(ticket.user(), "alice@pve");
    // The form in which Proxmox VE's page sets the cookie.
    let encoded = "PVEAuthCookie=PVE%3Aalice@pve%3A6B0E1F5E%3A%3Ac2ln%3D";
    let encoded = read(&[("cookie", encoded)]).unwrap().unwrap();
    assert_eq!(encoded.user(), "alice@pve");
    assert_eq!(encoded.ticket().as_deref(), Some("PVE:alice@pve:6B0E1F5E::c2ln="));
    assert_eq!(credential.user(), "alice@pve!ci");
    assert_eq!(format!("{ticket:?}"), "<redacted>");
    assert_eq!(read(&[("cookie", "theme=dark")]), Ok(None));
}

#[test]
fn a_user_whose_name_begins_like_root_is_not_root() {
    let token = Credential::Token("root@pam=x@pve!t=1111".to_owned());
    assert_eq!(token.user(), "root@pam=x@pve!t");
    let encoded = Credential::Token("root@pam%3Dx@pve!t=1111".to_owned());
    assert_eq!(encoded.user(), "root@pam=x@pve!t");
    assert_eq!(Credential::Token("root@pam".to_owned()).user(), "");
}

#[tokio::test]
async fn wrong_logins_of_one_network_at_the_same_time_are_counted_as_one_after_another() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("pvedaemon");
    let listener = tokio::net::UnixListener::bind(&socket).unwrap();
    let asked = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&asked);
    let server = tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            count.fetch_add(1, Ordering::Relaxed);
            let mut request = [0; 4096];
            let _ = stream.read(&mut request).await;
            let answer = b"HTTP/1.1 401 No ticket\r\nContent-Length: 0\r\n\r\n";
            let _ = stream.write_all(answer).await;
        }
    });
    let access = Arc::new(Access::new(PveDaemon::new(Some(socket))));
    let mut tries = tokio::task::JoinSet::new();
    for n in 0..32 {
        let access = Arc::clone(&access);
        tries.spawn(async move {
            let credential = Credential::Token(format!("eve@pve!x={n}"));
            let from = format!("2001:db8::{n}");
            access.visible(&credential, &from).await
        });
    }
    let tries = tries.join_all().await;
    let refused = tries.iter().filter(|one| **one == Err(AccessError::TooMany));
    let (refused, asked) = (refused.count(), asked.load(Ordering::Relaxed));
    // Ten requests may fail. Three more may have been sent at the same time as the tenth.
    assert!((10..=13).contains(&asked), "{asked} were asked");
    assert_eq!(refused, 32 - asked);
    let credential = Credential::Token("alice@pve!x=1".to_owned());
    let elsewhere = access.visible(&credential, "2001:db8:1::1").await;
    assert_eq!(elsewhere, Err(AccessError::Login));
    server.abort();
}

#[test]
fn the_credential_is_the_one_that_proxmox_ve_would_take() {
    let cookie = ("cookie", "PVEAuthCookie=first");
    let basic = ("authorization", "Basic cm9vdDpyb290");
    let cases: [&[_]; 7] = [
        &[("cookie", "town=Malmö; flag; xPVEAuthCookie=x; PVEAuthCookie=first")],
        &[("cookie", "theme=dark"), cookie],
        &[("cookie", "PVEAuthCookie=first; PVEAuthCookie=second")],
        &[("cookie", "__Host-PVEAuthCookie=b; PVEAuthCookie=first")],
        &[cookie, basic],
        &[cookie, ("authorization", "PVEAPIToken=alice@pve!ci=1111")],
        &[("cookie", "PVEAuthCookie="), ("authorization", cookie.1)],
    ];
    for case in cases {
        assert_eq!(read(case), Ok(Some(Credential::Ticket("first".into()))), "{case:?}");
    }
    assert_eq!(read(&[basic]), Ok(None));
}

#[test]
fn long_or_odd_credentials_are_refused() {
    let long = format!("PVEAuthCookie=PVE:{}", "x".repeat(2048));
    let cases: [&[_]; 4] = [
        &[("authorization", "PVEAPIToken=alice@pve!ci=1111;root@pam=2")],
        &[("cookie", "PVEAuthCookie=Malmö")],
        &[("cookie", &long)],
        &[("cookie", "PVEAuthCookie=PVE:a b")],
    ];
    for case in cases {
        assert!(matches!(read(case), Err(AccessError::Malformed(_))), "{case:?}");
    }
}

#[test]
fn a_page_on_another_port_cannot_use_the_cookie_to_change_something() {
    let ticket = Credential::Ticket(String::new());
    let is_own = |lines: &[(&'static str, &str)]| ticket.is_own_request(&headers(lines));
    let host = ("host", "pve1:9808");
    let json = ("content-type", "application/json");
    assert!(is_own(&[host, json, ("origin", "https://pve1:9808")]));
    // A proxy has dropped the port from `Host`.
    assert!(is_own(&[
        ("host", "pve1"),
        ("content-type", "Application/JSON; charset=utf-8"),
        ("origin", "https://pve1:8443"),
        ("sec-fetch-site", "same-origin")
    ]));
    // Measured in browsers: another port is the same site.
    let other_port = ("origin", "https://pve1:9999");
    assert!(!is_own(&[host, json, other_port, ("sec-fetch-site", "same-site")]));
    assert!(!is_own(&[host, ("content-type", "text/plain"), ("origin", "https://pve1:9808")]));
    assert!(!is_own(&[host, json]));
    assert!(Credential::Token(String::new()).is_own_request(&headers(&[host])));
}

/// The body of a recorded response.
fn recorded(name: &str) -> String {
    let path = format!("../../tests/data/recordings/auth/{name}.txt");
    let text = std::fs::read_to_string(path).unwrap();
    let (_, body) = text.rsplit_once("\n\n").unwrap();
    body.split("\n--- status").next().unwrap().to_owned()
}

#[test]
fn a_privilege_is_granted_by_its_presence_and_not_by_its_value() {
    let granted = |name: &str, path: &str| privileges(recorded(name).as_bytes(), path).unwrap();
    // Privileges through a pool have the value 0.
    assert!(granted("permissions-bob-vm101", "/vms/101").contains("VM.Config.CPU"));
    assert!(granted("permissions-alice-vm103", "/vms/103").is_empty(), "NoAccess");
    assert!(!granted("permissions-alice-vm102", "/vms/102").contains("VM.Config.CPU"));
    let seen = vms(recorded("resources-alice").as_bytes()).unwrap();
    assert_eq!(seen.into_iter().collect::<Vec<_>>(), ["101", "102", "104"]);
    // An answer about another path is not an answer.
    assert_eq!(privileges(recorded("permissions-bob-vm101").as_bytes(), "/vms/102"), None);
    assert_eq!(privileges(b"<html>", "/vms/101"), None);
}
