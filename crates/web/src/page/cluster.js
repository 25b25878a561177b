// @ts-check
// The cluster: the figures of the start page for each node and in sum, and all guests.

import {html} from './preact.js';
import {Attention} from './attention.js';
import {Loading, Updating} from './controls.js';
import {counted, useApi, useCluster, useRound} from './data.js';
import {Failover} from './failover.js';
import {Gain, figures, mib} from './gain.js';
import {Guests} from './guests.js';
import {Ranges} from './ranges.js';
import {Failure, Notice, TextWithCommands, sentence} from './show.js';
import {Verdicts} from './verdicts.js';
/** @import {Schemas, View} from './types.js' */
/** @import {Node} from './gain.js' */

/** @param {{node: string, online: boolean}[]} nodes */
const offlineOf = (nodes = []) => nodes.filter(({online}) => !online).map(({node}) => node);

/** @param {View} view */
export function Cluster({live, session}) {
  // The agent has this answer at once, and renews it more often than the page loads the overviews.
  const failover = useApi('failover', session.in_cluster ? 'cluster/failover' : undefined, useRound(10000)).data;
  const agents = useApi('cluster', 'cluster', `${useRound(60000)} ${live.news} ${offlineOf(failover?.nodes)}`);
  const offline = [...new Set([...offlineOf(failover?.nodes), ...offlineOf(agents.data?.nodes)])];
  const {cluster, nodes: answered, problem, askedAt} = useCluster({live, session}, offline.join());
  const nodes = answered?.filter(({overview}) => !offline.includes(overview.node));
  const guests = nodes?.flatMap((node) => node.guests);
  const all = agents.data?.nodes ?? [];
  const sound = all.filter((status) => status.agent && !findingsOf(status, cluster).length);
  const problems = all.flatMap(({node, agent}) => (agent?.problems ?? []).map((one) => (one.vm ? one : {...one, why: `${node}: ${one.why}`})));
  return html`<div class="summary">
      <section class="card checks attention">
        <h1>Cluster ${guests && html`<small class="soft">${counted(guests.length, 'guest')}, ${guests.filter(({managed}) => managed).length || 'none'} managed</small>`}</h1>
        <${Failure} problem=${agents.problem} />
        ${all.map((status) => !sound.includes(status) && html`<${Agent} key=${status.node} status=${status} all=${cluster} />`)}
        ${[...Map.groupBy(sound, ({agent}) => agent?.agent)].map(([version, same]) => html`<${Notice} key=${version} kind=${cluster ? 'good' : 'info'}>
          <strong>${same.map(({node}) => node).join(', ')}</strong> <span class="soft">${same.length > 1 ? 'run' : 'runs'} vm-autoscale ${version}</span>
        <//>`)}
        ${[...Map.groupBy(agents.data?.vms ?? [], ({attention}) => attention.join('; '))].map(
          ([cause, some]) => cause && html`<${Notice} kind="warn" key=${cause}><strong>${some.map(({vmid}) => vmid).join(', ')}</strong>: ${cause}<//>`,
        )}
        <${Attention} state=${{problems, vms: []}} guests=${guests} isQuiet />
        ${guests && html`<${Verdicts} guests=${guests} />`}
      </section>
      <section class="card">
        <${Failure} problem=${problem} />
        ${nodes ? html`<${Gain} nodes=${nodes} more=${cluster?.more_guests} />` : !problem && html`<${Loading} what="Asking all nodes" />`}
      </section>
    </div>
    <${Updating} askedAt=${askedAt} />
    ${guests && html`<${Ranges} guests=${guests} />`}
    ${failover && html`<${Failover} failover=${failover} guests=${guests ?? []} />`}
    ${nodes && html`<${Nodes} nodes=${nodes} more=${cluster?.more_guests} isOpen=${!session.in_cluster} /><${Guests} guests=${guests} />`}`;
}

/** @param {Schemas['cluster']['nodes'][number]} status @param {Schemas['cluster-overview']} [all] */
function findingsOf({node, attention}, all) {
  const why = all?.missing.find((one) => one.node === node)?.why;
  return why ? [...attention.filter((text) => !why.includes(text)), `its guests are not listed: ${why}`] : attention;
}

/** @param {{status: Schemas['cluster']['nodes'][number], all?: Schemas['cluster-overview']}} props */
function Agent({status, all}) {
  const {node, agent} = status;
  const isListed = all?.nodes.some((one) => one.node === node);
  if (!agent && !isListed) return html`<${Notice}><span class="soft">${node} has no agent. Its guests are not listed.</span><//>`;
  const findings = findingsOf(status, all);
  return html`<${Notice} kind=${findings.length ? 'warn' : 'good'}>
    <strong>${node}</strong> ${agent && html`<span class="soft">runs vm-autoscale ${agent.agent}</span>`}
    ${findings.length > 0 && html`<p><${TextWithCommands} text=${sentence(findings.join('; '))} /></p>`}
  <//>`;
}

const HEADINGS = ['Node', 'Guests', 'Managed', 'Physical', 'Configured', 'Allocated', 'Needed', 'Reclaimed', 'Can free', 'More guests', 'Scale-ups'];

/** @param {{nodes: Node[], more: Schemas['cluster-overview']['more_guests'], isOpen: boolean}} props */
function Nodes({nodes, more, isOpen}) {
  const row = (/** @type {string} */ name, /** @type {Node[]} */ some) => {
    const {physical, configured, given, needed, taken, freeable, scaleUps} = figures(some);
    const fit = some === nodes ? more : more?.nodes.find(({node}) => node === name);
    const guests = some.flatMap((node) => node.guests);
    const memory = [physical, configured, given, needed, taken, freeable].map(mib);
    const cells = [guests.length, guests.filter(({managed}) => managed).length, ...memory, fit?.count ?? '–', scaleUps ?? '–'];
    return html`<tr key=${name}><th scope="row">${name}</th>${cells.map((cell) => html`<td>${cell}</td>`)}</tr>`;
  };
  return html`<details class="card" open=${isOpen}>
    <summary><strong>Totals for each node</strong></summary>
    <section class="scroll" tabindex="0" aria-label="Nodes">
      <table class="numbers sums">
        <thead><tr>${HEADINGS.map((heading) => html`<th scope="col">${heading}</th>`)}</tr></thead>
        <tbody>${nodes.map((node) => row(node.overview.node, [node]))}</tbody>
        ${nodes.length > 1 && html`<tfoot>${row('Total', nodes)}</tfoot>`}
      </table>
    </section>
  </details>`;
}
