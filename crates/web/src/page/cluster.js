// @ts-check
// The cluster: the figures of the start page for each node and in sum, and all guests.

import {html, useMemo} from './preact.js';
import {Loading} from './controls.js';
import {counted, guestsOf, useApi, useOverviewRound} from './data.js';
import {Gain, figures, mib, typicalSize} from './gain.js';
import {Guests} from './guests.js';
import {Failure, Notice, TextWithCommands, sentence} from './show.js';
import {Verdicts} from './verdicts.js';
/** @import {Schemas, View} from './types.js' */
/** @import {Node} from './gain.js' */

/** @param {View} view */
export function Cluster({live, session}) {
  const round = useOverviewRound();
  const agents = useApi('cluster', 'cluster', `${round} ${live.news}`);
  const {data, problem} = useApi('cluster-overview', 'cluster/overview', round);
  const vms = live.state?.vms;
  const nodes = useMemo(
    () => data?.nodes.map((overview) => ({overview, guests: guestsOf(overview, overview.node === session.node ? vms : undefined)})),
    [data, vms],
  );
  const everyGuest = nodes?.flatMap(({guests}) => guests);
  return html`<div class="summary">
      <section class="card checks attention">
        <h1>Cluster</h1>
        <${Failure} problem=${agents.problem} />
        ${agents.data?.nodes.map((status) => html`<${Agent} key=${status.node} status=${status} all=${data} />`)}
        ${[...Map.groupBy(agents.data?.vms ?? [], ({attention}) => attention.join('; '))].map(
          ([cause, guests]) => cause && html`<${Notice} kind="warn" key=${cause}><strong>${guests.map(({vmid}) => vmid).join(', ')}</strong>: ${cause}<//>`,
        )}
        ${everyGuest && html`<${Verdicts} guests=${everyGuest} />`}
      </section>
      <section class="card">
        <${Failure} problem=${problem} />
        ${nodes ? html`<${Gain} nodes=${nodes} />` : !problem && html`<${Loading} what="Asking all nodes" />`}
      </section>
    </div>
    ${nodes && html`<${Nodes} nodes=${nodes} /><${Guests} guests=${everyGuest} live=${live} session=${session} />`}`;
}

/** @param {{status: Schemas['cluster']['nodes'][number], all?: Schemas['cluster-overview']}} props */
function Agent({status: {node, agent, attention}, all}) {
  const overview = all?.nodes.find((one) => one.node === node);
  if (!agent && !overview) return html`<${Notice}><span class="soft">${node} has no agent. Its guests are not counted.</span><//>`;
  const findings = [...attention, ...(all?.missing ?? []).filter((one) => one.node === node).map(({why}) => `not counted: ${why}`)];
  if (overview?.problems) findings.push(counted(overview.problems, 'problem'));
  if (overview?.report.totals.starved) findings.push(counted(overview.report.totals.starved, 'starved guest'));
  return html`<${Notice} kind=${findings.length ? 'warn' : overview ? 'good' : 'info'}>
    <strong>${node}</strong> ${agent && html`<span class="soft">runs vm-autoscale ${agent.agent}</span>`}
    ${findings.length > 0 && html`<p><${TextWithCommands} text=${sentence(findings.join('; '))} /></p>`}
  <//>`;
}

const HEADINGS = ['Node', 'Guests', 'Managed', 'Physical', 'Configured', 'Given', 'Needed', 'Taken back', 'To free', 'More guests', 'Growths'];

/** @param {{nodes: Node[]}} props */
function Nodes({nodes}) {
  const typical = typicalSize(nodes);
  const row = (/** @type {string} */ name, /** @type {Node[]} */ some) => {
    const {physical, configured, given, needed, taken, freeable, more, growths} = figures(some, typical);
    const guests = some.flatMap((node) => node.guests);
    const memory = [physical, configured, given, needed, taken, freeable].map(mib);
    const cells = [guests.length, guests.filter(({managed}) => managed).length, ...memory, more ?? '–', growths ?? '–'];
    return html`<tr key=${name}><th scope="row">${name}</th>${cells.map((cell) => html`<td>${cell}</td>`)}</tr>`;
  };
  return html`<section class="card scroll" tabindex="0" aria-label="Nodes">
    <table class="numbers sums">
      <thead><tr>${HEADINGS.map((heading) => html`<th scope="col">${heading}</th>`)}</tr></thead>
      <tbody>${nodes.map((node) => row(node.overview.node, [node]))}</tbody>
      ${nodes.length > 1 && html`<tfoot>${row('Total', nodes)}</tfoot>`}
    </table>
  </section>`;
}
