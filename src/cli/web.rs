//! `vm-autoscale web`: the web page and the API on the network, as a separate process without permissions.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::CommandResult;
use vm_autoscale_host::paths::{Layout, WEB_PORT};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The address and port to listen on; [::] means all addresses
    #[arg(long, value_name = "ADDRESS:PORT", default_value_t = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), WEB_PORT))]
    listen: SocketAddr,
    /// The page that logs in to Proxmox VE, if it is not on port 8006 of the same host
    #[arg(long, value_name = "URL")]
    login_url: Option<String>,
    /// A reverse proxy whose X-Forwarded-For is trusted; can be repeated
    #[arg(long = "proxy", value_name = "ADDRESS")]
    proxies: Vec<IpAddr>,
    /// Also serve below this path, such as /autoscale, for a reverse proxy that keeps it
    #[arg(long, value_name = "PATH")]
    base_path: Option<String>,
}

#[cfg(feature = "tls")]
pub(super) fn run(args: Args, layout: &Layout) -> CommandResult {
    let base_path = args.base_path.unwrap_or_default().parse();
    let base_path = base_path.map_err(|e| format!("--base-path: {e}"))?;
    let _log = vm_autoscale_record::logging::start(tracing::Level::INFO);
    let options = vm_autoscale_web::Options {
        socket: layout.api_socket(),
        certificate: layout.web_socket(),
        listen: args.listen,
        login_url: args.login_url,
        proxies: args.proxies,
        base_path,
    };
    let ready = |address| {
        tracing::info!("the page is on https://{address}");
        // Without systemd, no program waits for this message.
        vm_autoscale_host::notify_systemd("READY=1");
    };
    match super::block_on(vm_autoscale_web::serve(options, ready))?? {}
}

#[cfg(not(feature = "tls"))]
pub(super) fn run(_: Args, _: &Layout) -> CommandResult {
    Err("this program was built without TLS: cargo build --features tls".into())
}
