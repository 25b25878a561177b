// @ts-check
// The things that need a person: one entry for each cause, with its guests and its remedy.

import {html, useState} from './preact.js';
import {Actions} from './bulk.js';
import {RESOURCES, UNITS, counted} from './data.js';
import {Notice, TextWithCommands, amount, named, sentence} from './show.js';
import {isTight} from './sizing.js';
/** @import {Guest, Live} from './types.js' */
/** @typedef {{kind: string, cause: string, remedy?: string, action?: string, guest?: {vmid: number, name?: string}, detail?: string}} Finding */

/** The number of causes, and of guests of one cause, that are shown at first. */
const AT_FIRST = 3;
/** The largest number of guests for one button. Proxmox VE is asked for the permissions on each. */
const OFFERED = 100;

/**
 * The cause and its action, by the last word in the name of a guest's problem. The step differs between guests, and is in the
 * sentence of the problem.
 * @type {Record<string, string[]>}
 */
const CAUSES = {
  max: ['At the maximum', 'grow'],
  ceiling: ['Cannot grow while running', 'grow'],
  memory: ['Too little memory for more vCPUs', 'grow'],
  rightsized: ['Starved since its size was set', 'undo'],
  failover: ['Too large for a failover'],
  reduced: ['Below the configured size'],
  unmeasured: ['Cannot be measured or scaled'],
  unreadable: ['Invalid settings'],
  program: ['The policy program fails'],
  facts: ['Cluster data cannot be read'],
  blocked: ['A change is blocked'],
};

/** @param {NonNullable<Live['state']>} state @param {Guest[]} guests */
function findings({agent, problems = [], releases = [], vms}, guests) {
  /** @type {Finding[]} */
  const all = [];
  const guestWith = (/** @type {number} */ vmid) => guests.find((one) => one.vmid === vmid) ?? vms.find((vm) => vm.vmid === vmid) ?? {vmid};
  if (agent?.config_rejected) all.push({kind: 'bad', cause: 'The configuration file is not active', remedy: agent.config_rejected});
  for (const why of new Set(problems.filter(({vm}) => !vm).map((one) => one.why))) all.push({kind: 'warn', cause: sentence(why)});
  for (const {what, vm, why} of problems) {
    const [cause, action] = CAUSES[what.split('-').at(-1) ?? ''] ?? ['Other problems'];
    if (vm) all.push({kind: 'warn', cause, action, guest: guestWith(vm), detail: why});
  }
  const starved = guests.filter(({vmid, verdict}) => verdict === 'starved' && !problems.some(({vm}) => vm === vmid));
  for (const guest of starved) {
    const lacking = RESOURCES.filter((name) => guest[name].verdict === 'starved');
    const sizes = (/** @type {'has' | 'size'} */ key) => lacking.map((name) => amount(UNITS[name], guest[name][key])).join(' and ');
    const command = guest.next[0] ? ` \`${guest.next[0].command}\`` : '';
    const isLarger = lacking.every((name) => (guest[name].size ?? 0) > (guest[name].has ?? 0));
    const remedy = starved.length === 1 && isLarger ? `Recommended: ${sizes('size')}.` : undefined;
    all.push({kind: 'warn', cause: 'Starved', remedy, action: 'grow', guest, detail: `needs more than its ${sizes('has')}.${command}`});
  }
  for (const guest of guests.filter((one) => one.verdict !== 'starved' && isTight(one))) {
    const tight = RESOURCES.filter((name) => guest[name].grow_to);
    const sizes = (/** @type {'has' | 'peak' | 'grow_to'} */ key) => tight.map((name) => amount(UNITS[name], guest[name][key])).join(' and ');
    all.push({kind: 'info', cause: 'Nearly full', action: 'grow', guest, detail: `the peak was ${sizes('peak')} of ${sizes('has')}. Recommended maximum: ${sizes('grow_to')}.`});
  }
  for (const {vmid, by, why} of releases) {
    all.push({kind: 'info', cause: 'Release not finished', guest: guestWith(vmid), detail: `requested by ${by}; ${why}`});
  }
  for (const guest of guests.filter(({pending}) => pending.length)) {
    all.push({kind: 'info', cause: 'Waiting for a power cycle', remedy: 'Reboot from Proxmox VE (qm reboot).', guest, detail: guest.pending.join(', ')});
  }
  return all;
}

/** `isQuiet`: other findings stand beside these. @param {{state: NonNullable<Live['state']>, guests?: Guest[], isQuiet?: boolean}} props */
export function Attention({state, guests, isQuiet}) {
  const [isWhole, setWhole] = useState(false);
  const groups = [...Map.groupBy(findings(state, guests ?? []), ({cause}) => cause).values()];
  const shown = isWhole ? groups : groups.slice(0, AT_FIRST);
  return html`<div class="checks attention">
    ${shown.map((group) => html`<${Cause} key=${group[0].cause} group=${group} known=${guests ?? []} />`)}
    ${guests && !groups.length && !isQuiet && html`<${Notice} kind="good"><strong>No problem found.</strong><//>`}
    ${shown.length < groups.length &&
    html`<button type="button" class="small" onClick=${() => setWhole(true)}>${counted(groups.length - shown.length, 'more finding')}</button>`}
    ${guests && groups.length < AT_FIRST && html`<${Offer} guests=${guests} />`}
  </div>`;
}

/** @param {{group: Finding[], known: Guest[]}} props */
function Cause({group, known}) {
  const [{kind, cause, remedy, action}] = group;
  const guests = [...new Set(group.flatMap(({guest}) => guest ?? []))];
  if (!guests.length) return html`<${Notice} kind=${kind}><${TextWithCommands} text=${remedy ? `${cause}: ${remedy}` : cause} /><//>`;
  const suited = known.filter((guest) => guests.includes(guest) && (action !== 'grow' || isTight(guest)));
  return html`<${Notice} kind=${kind}>
    ${action && html`<${Actions} guests=${suited.slice(0, OFFERED)} only=${[action]} isInline />`}
    <strong>${cause}: </strong>
    ${guests.slice(0, AT_FIRST).map(({vmid, name}, i) => html`${i > 0 && ', '}<a href=${`#/vm/${vmid}`}>${name || vmid}</a>`)}
    ${guests.length > AT_FIRST && ` and ${guests.length - AT_FIRST} more`}
    <details>
      <summary class="soft">${remedy ?? 'Details'}</summary>
      ${group.map(({guest, detail}) => guest && html`<p>${sentence(named({kind: undefined, ...guest}))}: <${TextWithCommands} text=${detail} /></p>`)}
    </details>
  <//>`;
}

/** The guests that can get a smaller size, or else the unmanaged ones with memory to reclaim, or else the managed ones. @param {{guests: Guest[]}} props */
function Offer({guests}) {
  const large = guests.filter(({memory: {advised, configured}}) => advised && configured && advised < configured);
  const excess = large.reduce((sum, {memory}) => sum + (memory.configured ?? 0) - (memory.advised ?? 0), 0);
  if (large.length) {
    return html`<${Notice}>
      <${Actions} guests=${large.slice(0, OFFERED)} only=${['rightsize']} isInline />
      <strong>Ready to shrink: ${counted(large.length, 'guest')}</strong>
      <p class="soft">Recommended: ${amount('MiB', excess)} less configured memory.</p>
    <//>`;
  }
  const able = guests.filter((guest) => guest.freed_live_mib > 0);
  const unmanaged = able.filter(({managed}) => !managed);
  const shown = unmanaged.length ? unmanaged : able;
  if (!shown.length) return null;
  const freed = shown.reduce((sum, guest) => sum + guest.freed_live_mib, 0);
  return html`<${Notice}>
    <strong>Ballooning can reclaim ${amount('MiB', freed)}</strong> from ${counted(shown.length, 'guest')} without a restart.
    ${unmanaged.length
      ? html`<p class="soft"><a href=${`${location.hash.split('?')[0] || '#/'}?managed=no&by=waste`}>Show the largest first</a>, and select those to manage.</p>`
      : html`<p class="soft">By default, a managed guest keeps its memory until the node needs it.</p>`}
  <//>`;
}
