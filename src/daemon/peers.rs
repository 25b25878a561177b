//! Sends requests to the agents of other nodes, through their web service on port 9808.
//!
//! The other node must show a certificate that /etc/pve has for it. Proxmox VE checks its nodes in the same way
//! (pve-manager: PVE/CertCache.pm).

#[cfg(feature = "tls")]
mod connection;

use std::collections::BTreeSet;
#[cfg(feature = "tls")]
use std::time::Duration;

use hyper::StatusCode;
use hyper::body::Bytes;
#[cfg(feature = "tls")]
use tokio::time::timeout;

use vm_autoscale_api::{PeerRequest, Peers, Pending};
use vm_autoscale_cluster::{Mounted, SharedFiles, report_path};
use vm_autoscale_host::paths::{Layout, WEB_PORT};
use vm_autoscale_host::pools;
use vm_autoscale_model::{NodeName, VmId};
use vm_autoscale_pve::{Members, VmList, certificates_of};

/// The time limit for a connection with its TLS handshake.
#[cfg(feature = "tls")]
const CONNECT_WITHIN: Duration = Duration::from_secs(3);

/// The web services of the other nodes.
#[derive(Debug, Clone)]
pub(super) struct WebPeers {
    layout: Layout,
}

/// The address of a node, and the certificates in /etc/pve, in PEM.
#[derive(Debug)]
#[cfg_attr(not(feature = "tls"), expect(dead_code, reason = "only a connection reads the fields"))]
struct PeerEndpoint {
    address: String,
    certificates: Vec<String>,
}

impl WebPeers {
    pub(super) fn new(layout: &Layout) -> Self {
        Self { layout: layout.clone() }
    }

    /// Reads from /etc/pve, in a thread that may block.
    async fn read<T: Send + 'static>(
        self,
        read: impl FnOnce(&Layout) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let done = pools::PEERS.run(move || read(&self.layout)).await;
        done.map_err(|_| "/etc/pve does not answer".to_owned())?
    }
}

impl PeerEndpoint {
    /// Finds the address and the certificates of `node`. Blocks.
    fn find(layout: &Layout, node: &NodeName) -> Result<Self, String> {
        let members = Members::read(layout).map_err(|e| e.to_string())?;
        let member = members.nodes.get(node);
        let member = member.ok_or_else(|| "the node is not in the cluster".to_owned())?;
        if member.online == 0 {
            return Err("the node is offline".to_owned());
        }
        Ok(Self {
            address: member.ip.clone().unwrap_or_else(|| node.to_string()),
            certificates: certificates_of(layout, node).map_err(|e| e.to_string())?,
        })
    }
}

impl Peers for WebPeers {
    fn names(&self) -> Pending<Vec<NodeName>> {
        Box::pin(self.clone().read(|layout| {
            let Members { nodename, nodes, .. } =
                Members::read(layout).map_err(|e| e.to_string())?;
            Ok(nodes.into_keys().filter(|name| *name != nodename).collect())
        }))
    }

    fn without_agent(&self) -> Pending<Vec<NodeName>> {
        Box::pin(self.clone().read(|layout| {
            let members = Members::read(layout).map_err(|e| e.to_string())?;
            let files = Mounted::new(layout.clone());
            let has_none = |node: &NodeName| matches!(files.read(&report_path(node)), Ok(None));
            Ok(members.nodes.into_keys().filter(has_none).collect())
        }))
    }

    fn guests(&self) -> Pending<BTreeSet<VmId>> {
        Box::pin(self.clone().read(|layout| {
            let list = VmList::read(layout).map_err(|e| e.to_string())?;
            let invalid = list.unreadable.keys().filter_map(|id| id.parse().ok());
            Ok(list.guests.into_keys().chain(invalid).collect())
        }))
    }

    fn node_of(&self, vm: VmId) -> Pending<Option<NodeName>> {
        Box::pin(self.clone().read(move |layout| {
            let list = VmList::read(layout).map_err(|e| e.to_string())?;
            Ok(list.get(vm).map(|guest| guest.node.clone()))
        }))
    }

    fn send_request(&self, node: NodeName, request: PeerRequest) -> Pending<(StatusCode, Bytes)> {
        let peers = self.clone();
        Box::pin(async move {
            let name = node.clone();
            let place = peers.read(move |layout| PeerEndpoint::find(layout, &name)).await?;
            request_over_tls(&node, &place, request).await
        })
    }
}

#[cfg(feature = "tls")]
async fn request_over_tls(
    node: &NodeName,
    place: &PeerEndpoint,
    request: PeerRequest,
) -> Result<(StatusCode, Bytes), String> {
    let connected = timeout(CONNECT_WITHIN, connection::open(place)).await;
    let silent = || {
        let address = &place.address;
        let seconds = CONNECT_WITHIN.as_secs();
        format!("no connection to {address}:{WEB_PORT} within {seconds} s")
    };
    let stream = connected.map_err(|_| silent())??;
    connection::exchange(stream, &format!("{node}:{WEB_PORT}"), request).await
}

#[cfg(not(feature = "tls"))]
async fn request_over_tls(
    _: &NodeName,
    _: &PeerEndpoint,
    _: PeerRequest,
) -> Result<(StatusCode, Bytes), String> {
    Err(format!(
        "this program was built without TLS, so it cannot connect to port {WEB_PORT} of other nodes"
    ))
}
