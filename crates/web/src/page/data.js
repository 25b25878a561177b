// @ts-check
// Typed access to the API, and the list of all guests.

import {useMemo} from './preact.js';
import {useData, useNow} from './live.js';
/** @import {Guest, Overview, Schemas, View} from './types.js' */

/** The interval at which an overview is loaded again, in milliseconds. The agent reads every guest for it. */
const OVERVIEW_EVERY = 300000;

/**
 * The data at `path`, which has the schema `_schema`. It is loaded again when `when` changes.
 * @template {keyof Schemas} Name
 * @param {Name} _schema
 * @param {string | undefined} path
 * @param {unknown} [when]
 * @returns {{data?: Schemas[Name], problem?: Error}}
 */
export const useApi = (_schema, path, when) => useData(path, when);

/** A number that changes when an overview is due. */
export const useOverviewRound = () => useNow((time) => Math.floor(time / OVERVIEW_EVERY));

/** The last overview. A view shows it while a new one loads. @type {{user: string, overview: Overview} | undefined} */
let kept;

/** The overview of this node, and its guests with their latest sizes. @param {View} view */
export function useOverview({live, session}) {
  const round = useOverviewRound();
  const vms = live.state?.vms;
  // A new report takes seconds. Meanwhile the page shows the last one that the agent has made.
  const stored = useApi('overview', kept?.user === session.user || !session.may.has('status') ? undefined : 'overview?report=last');
  const {data = stored.data, problem} = useApi('overview', 'overview', `${round} ${commandsDone}`);
  if (data) kept = {user: session.user, overview: data};
  const overview = kept?.user === session.user ? kept.overview : undefined;
  const guests = useMemo(() => overview && guestsOf(overview, vms), [overview, vms]);
  return {overview, guests, problem};
}

let commandsDone = 0;

/** Makes the next rendering load the overview again. */
export function outdateOverview() {
  commandsDone++;
}

/**
 * Joins the guests of `overview` with the states of the managed ones, which are newer.
 * @param {Overview} overview
 * @param {Schemas['vm'][]} [vms]
 * @returns {Guest[]}
 */
export function guestsOf({report, last_changes}, vms) {
  const states = new Map(vms?.map((vm) => [vm.vmid, vm]));
  const changes = new Map(last_changes.map((change) => [change.vmid, change]));
  return report.guests.map((need) => {
    const state = states.get(need.vmid);
    const guest = {...need, state, pending: state?.pending ?? need.pending, managed: vms ? Boolean(state) : need.managed, last: changes.get(need.vmid)};
    for (const resource of RESOURCES) {
      const {last, allocation} = state?.[resource] ?? {};
      if (last?.outcome !== 'applied') continue;
      guest[resource] = {...need[resource], has: allocation ?? need[resource].has};
      if (last.read_back_at > (guest.last?.at ?? '')) guest.last = {...last.change, vmid: need.vmid, at: last.read_back_at};
    }
    return guest;
  });
}

export const RESOURCES = /** @type {const} */ (['cpu', 'memory']);
export const UNITS = {cpu: 'cores', memory: 'MiB'};
export const NAMES = {cpu: 'CPU', memory: 'memory'};

/** `1 guest`, `2 guests`. @param {number} count @param {string} noun */
export const counted = (count, noun) => `${count} ${noun}${count === 1 ? '' : 's'}`;
