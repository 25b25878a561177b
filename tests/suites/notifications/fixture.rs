//! The parts of notifications in tests: a channel, an event. The process that is killed (`pve-sim tell`) uses it too.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]

use std::collections::BTreeMap;
use std::time::Duration;

use vm_autoscale_model::{
    Amount, Change, ChangeResult, Cores, Event, EventKind, Method, Moment, Outcome, Reading,
    Reason, Source, VmId, VmName, VmRef,
};
use vm_autoscale_notify::{
    ChannelSettings, Http, HttpMethod, Kind, NodeContext, Secret, SecretSource, Settings, Webhook,
};

pub(crate) fn around() -> NodeContext {
    NodeContext { node: "pve1".parse().unwrap(), root: "/".into(), credentials: None }
}

/// One channel named `x`, which gets every event at once.
pub(crate) fn only(kind: Kind) -> Settings {
    let mut settings = Settings { gather: Duration::ZERO, ..Settings::default() };
    settings.channels.insert("x".to_owned(), ChannelSettings::new(kind));
    settings
}

pub(crate) const TOKEN: &str = "Bearer s3cret-of-the-hook";

pub(crate) fn hook(url: &str) -> Webhook {
    Webhook {
        url: SecretSource::Inline(Secret::new(url)),
        parameter: None,
        method: HttpMethod::Post,
        headers: BTreeMap::from([(
            "Authorization".to_owned(),
            SecretSource::Inline(Secret::new(TOKEN)),
        )]),
        content_type: "application/json".to_owned(),
        body: None,
        fields: BTreeMap::new(),
        max_text: None,
        signature: None,
        http: Http::default(),
    }
}

/// One webhook without a limit of messages.
pub(crate) fn unlimited(url: &str) -> Settings {
    let mut settings = only(Kind::Webhook(hook(url)));
    settings.channels.values_mut().for_each(|channel: &mut ChannelSettings| {
        channel.max_per_hour = u32::MAX;
    });
    settings
}

/// The guest of VM `id` refuses more vCPUs.
pub(crate) fn refused(id: u32, name: &str, why: &str) -> Event {
    let (id, name) = (VmId::try_from(id).unwrap(), VmName::new(name));
    let at = Moment::from_millis(1_795_515_610_000);
    let change = Change {
        vm: id,
        name: name.clone(),
        method: Method::Vcpus,
        from: Amount::Cpu(Cores::whole(1)),
        to: Amount::Cpu(Cores::whole(4)),
        reason: Reason::NeedsMore { need: Amount::Cpu(Cores::from_f64(3.6)) },
    };
    let done = ChangeResult {
        change,
        outcome: Outcome::Refused(why.to_owned().into()),
        now: Reading::known(Amount::Cpu(Cores::whole(1)), at, Source::Qemu),
        at,
        took: Duration::from_millis(1_230),
    };
    Event {
        at,
        node: "pve1".parse().unwrap(),
        vm: Some(VmRef { id, name, tags: Vec::new(), kind: Default::default() }),
        kind: EventKind::Changed(Box::new(done)),
    }
}
