// The ledger: the resources that VMs had in a month, and their cost.

import {html, useState} from './preact.js';
import {useData} from './live.js';
import {Events, Failure, Name, place} from './show.js';

const hours = (amount, hour) => (amount / hour).toFixed(1);
/** Core-hours, GiB-hours, hours in which the VM ran, and hours without measurements. */
const amounts = (of) => [hours(of.core_seconds, 3600), hours(of.mib_seconds, 3600 * 1024), hours(of.seconds, 3600), hours(of.unseen, 3600)];
const HEADS = ['Plan', 'Core-hours', 'GiB-hours', 'Hours', 'Not seen'];

function Table({ledger, byDay}) {
  const isMoved = ledger.lines.some((line) => line.node != ledger.node);
  const cells = (of) => [...amounts(of), of.cost ?? 'no price'].map((cell) => html`<td>${cell}</td>`);
  return html`<div class="scroll" tabindex="0" role="region" aria-label="Ledger">
    <table class="numbers">
      <thead><tr>${[byDay ? 'Day' : 'VM', ...HEADS, `Cost ${ledger.currency ?? ''}`].map((head) => html`<th scope="col">${head}</th>`)}</tr></thead>
      <tbody>
        ${ledger.lines.map((line) => html`<tr>
          <th scope="row">${byDay ? `${line.from}${isMoved ? ` on ${line.node}` : ''}` : html`<a href=${`#/vm/${line.vmid}`}><${Name} vm=${line} /></a>`}</th>
          <td>${line.plan}</td>${cells(line)}
        </tr>`)}
      </tbody>
      <tfoot><tr><th scope="row"><strong>Total</strong></th><td></td>${cells(ledger.total)}</tr></tfoot>
    </table>
  </div>`;
}

/** All VMs of the node in a month. */
export function Ledger() {
  const [month, setMonth] = useState('');
  const {data, problem} = useData(month ? `ledger?month=${month}` : 'ledger');
  return html`<h1>Ledger</h1>
    <section class="card">
      <div class="bar">
        <p class="soft">What each VM had on this node. Time that the agent did not see costs nothing.</p>
        <label>Month <input type="month" placeholder="2026-12" value=${month || data?.month} onChange=${(e) => setMonth(e.target.value)} /></label>
        ${data && html`<a class="button" href=${`/api/v1/ledger.csv?month=${data.month}`} download=${`vm-autoscale-${data.node}-${data.month}.csv`}>Save as CSV</a>`}
      </div>
      <${Failure} problem=${problem} />
      ${!data && !problem && html`<p class="soft" role="status">Reading the ledger…</p>`}
      ${data && (data.lines.length ? html`<${Table} ledger=${data} />` : html`<p class="soft">The ledger has no entries for ${data.month}.</p>`)}
    </section>`;
}

/** The ledger of one VM for each day of the present month, with the hints. */
export function OfGuest({vm}) {
  const {data} = useData(`${place(vm)}/ledger`);
  if (!data?.lines.length) return null;
  const [cores, memory] = amounts(data.total);
  return html`<section class="card">
    <h2>Ledger of ${data.month}</h2>
    <p>${cores} core-hours and ${memory} GiB-hours${data.total.cost != null && `: ${data.total.cost} ${data.currency ?? ''}`}</p>
    ${data.missing?.map(({node, why}) => html`<p class="soft" key=${node}>Without the time on ${node}: ${why}.</p>`)}
    <details><summary>Day by day</summary><${Table} ledger=${data} byDay /></details>
    ${data.hints && html`<h3>Hints</h3><${Events} events=${data.hints} />`}
  </section>`;
}
