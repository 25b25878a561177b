// @ts-check
// Typed access to the API, and the list of all guests.

import {useMemo, useRef} from './preact.js';
import {useData, useNow} from './live.js';
/** @import {Guest, Overview, Resource, Schemas, Session, View} from './types.js' */

/** The interval at which an overview is loaded again, in milliseconds. The agent reads every guest for it. */
const OVERVIEW_EVERY = 300000;
/** The same for the cluster. The agents of other nodes do not tell this one when a verdict changes. */
const CLUSTER_EVERY = 60000;
/** The shortest interval at which a changed verdict causes a request. */
const ASSESSED_EVERY = 10000;

/**
 * The data at `path`, which has the schema `_schema`. It is loaded again when `when` changes.
 * @template {keyof Schemas} Name
 * @param {Name} _schema
 * @param {string | undefined} path
 * @param {unknown} [when]
 * @returns {{data?: Schemas[Name], problem?: Error & {status?: number}, askedAt?: number}}
 */
export const useApi = (_schema, path, when) => useData(path, when);

/** A value that changes every `interval` milliseconds while the tab is visible, and after each command. @param {number} interval */
export function useRound(interval) {
  const round = useRef(0);
  const due = useNow((time) => Math.floor(time / interval));
  if (!document.hidden) round.current = due;
  return `${round.current} ${commandsDone}`;
}

/** A value that changes when an overview is due. @param {View['live']} live @param {number} interval */
function useOverviewRound({state}, interval) {
  // The agent can assess some guest anew every few seconds, and each overview reads all guests.
  const assessed = useMemo(() => state?.assessed, [useRound(ASSESSED_EVERY), Boolean(state)]);
  return `${useRound(interval)} ${assessed}`;
}

/** The time for which an overview is shown again after its view was left, in milliseconds. Later, its verdicts can be over. */
const KEPT_FOR = 30000;

/**
 * The last overviews, each with the time at which a view last had it. A view shows one while a new one loads.
 * @type {Record<string, {user: string, at: number, data: unknown} | undefined>}
 */
const kept = {};

/**
 * Stores `data` under its schema `name`, and returns it.
 * @template {'overview' | 'cluster-overview'} Name
 * @param {Name} name @param {Session} session @param {Schemas[Name]} [data]
 */
function keep(name, {user}, data) {
  if (data) kept[name] = {user, at: performance.now(), data};
  return data;
}

/**
 * The overview that was stored under `name` when the view opened. It does not expire while the view is open, because
 * the table would disappear, and its selection with it.
 * @template {'overview' | 'cluster-overview'} Name
 * @param {Name} name @param {Session} session
 */
export function useKept(name, {user}) {
  return useMemo(() => {
    const last = kept[name];
    return /** @type {Schemas[Name] | undefined} */ (last?.user === user && performance.now() - last.at < KEPT_FOR ? last.data : undefined);
  }, [name, user]);
}

/** The overview of this node, and its guests with their latest sizes. @param {View} view */
export function useOverview({live, session}) {
  const round = useOverviewRound(live, OVERVIEW_EVERY);
  const vms = live.state?.vms;
  const earlier = useKept('overview', session);
  // A new report takes seconds. Meanwhile the page shows the one that the agent keeps up to date.
  const stored = useApi('overview', earlier || !session.may.has('status') ? undefined : 'overview?report=last', session.user);
  const {data = stored.data, problem, askedAt} = useApi('overview', live.state && 'overview', round);
  const overview = keep('overview', session, data) ?? earlier;
  const guests = useMemo(() => overview && guestsOf(overview, vms), [overview, vms]);
  return {overview, guests, problem, askedAt};
}

/** The overviews of all nodes that answer, each with its guests. They are loaded again when `when` changes. @param {View} view */
export function useCluster({live, session}, when = '') {
  const {data, problem, askedAt} = useApi('cluster-overview', live.state && 'cluster/overview', `${useOverviewRound(live, CLUSTER_EVERY)} ${when}`);
  const others = useApi('cluster-vms', 'cluster/guests', useRound(ASSESSED_EVERY)).data;
  const earlier = useKept('cluster-overview', session);
  const cluster = keep('cluster-overview', session, data) ?? earlier;
  const statesOn = (/** @type {string} */ node) => (node === session.node ? live.state?.vms : others?.missing.some((one) => one.node === node) ? undefined : others?.vms);
  const nodes = useMemo(
    () => cluster?.nodes.map((overview) => ({overview, guests: guestsOf(overview, statesOn(overview.node))})),
    [cluster, others, live.state?.vms],
  );
  return {cluster, nodes, problem, askedAt};
}

let commandsDone = 0;
let lastCommandAt = 0;

/** Makes the next rendering load the overviews again. */
export function outdateOverview() {
  commandsDone++;
  lastCommandAt = Date.now();
}

/** Whether the answer to a request from the time `askedAt` lacks the effect of the last command. */
export const predatesCommand = (askedAt = 0) => askedAt < lastCommandAt;

/**
 * Joins the guests of `overview` with the states of the managed ones, which are newer.
 * @param {Overview} overview
 * @param {Schemas['vm'][]} [vms]
 */
function guestsOf({report, last_changes}, vms) {
  const states = new Map(vms?.map((vm) => [vm.vmid, vm]));
  const changes = new Map(last_changes.map((change) => [change.vmid, change]));
  return report.guests.map((need) => {
    const state = states.get(need.vmid);
    return guestOf({...need, managed: vms ? Boolean(state) : need.managed, last: changes.get(need.vmid)}, state, report.at);
  });
}

/**
 * Joins a guest of the report from the time `at` with its state.
 * @param {Guest} need @param {Schemas['vm']} [state] @param {string} [at]
 * @returns {Guest}
 */
export function guestOf(need, state, at) {
  if (!state) return need;
  const guest = {...need, state, pending: state.pending};
  for (const resource of RESOURCES) {
    const {last, allocation, need: now} = state[resource];
    const isStarved = state.starved?.includes(resource);
    guest[resource] = {...withNeed(need[resource], now ?? 0, highest(`${need.vmid} ${resource}`, now ?? 0)), has: allocation ?? need[resource].has};
    if (isStarved) guest[resource].verdict = 'starved';
    if (last?.outcome !== 'applied') continue;
    if (last.read_back_at > (guest.last?.at ?? '')) guest.last = {...last.change, vmid: need.vmid, at: last.read_back_at};
    const isServed = need[resource].verdict === 'starved' && !isStarved && at && last.read_back_at > at;
    if (isServed) guest[resource] = {...guest[resource], verdict: 'fits', advised: null, grow_to: null, signs: []};
  }
  if (RESOURCES.some((resource) => guest[resource].verdict === 'starved')) guest.verdict = 'starved';
  else if (!RESOURCES.some((resource) => guest[resource].verdict === guest.verdict)) guest.verdict = guest.memory.verdict;
  return guest;
}

/** The highest need of each resource of a guest since the page was opened. The report has it only minutes later. @type {Map<string, number>} */
const peaks = new Map();

/** @param {string} key @param {number} now */
function highest(key, now) {
  const peak = Math.max(peaks.get(key) ?? 0, now);
  peaks.set(key, peak);
  return peak;
}

/** A guest that needs this many cores now is not idle, as in the report. */
const BUSY_CORES = 0.5;

/** One resource of the report, with a newer reading of its need. @param {Guest['cpu']} assessed @param {number} now @param {number} seen @returns {Guest['cpu']} */
function withNeed(assessed, now, seen) {
  const {verdict, peak, size} = assessed;
  const raised = {...assessed, peak: peak == null ? peak : Math.max(peak, seen)};
  const isOutdated = verdict === 'idle' ? now >= BUSY_CORES : verdict === 'oversized' && now > (size ?? Infinity);
  return isOutdated ? {...raised, verdict: 'fits', advised: null, no_advice: null} : raised;
}

/** The admin's size, without the overhead of a ceiling. @param {Guest} guest @param {Resource} resource */
export function configuredSize(guest, resource) {
  const {configured, overhead} = guest[resource];
  const full = (resource === 'memory' && guest.state?.configured_memory) || configured;
  return full == null ? full : full - (overhead ?? 0);
}

/** The present size. A guest that has its configured size has the admin's number. @param {Guest} guest @param {Resource} resource */
export function shownSize(guest, resource) {
  const {has, configured} = guest[resource];
  return has === configured ? configuredSize(guest, resource) : has;
}

export const RESOURCES = /** @type {const} */ (['cpu', 'memory']);
export const UNITS = {cpu: 'cores', memory: 'MiB'};
export const NAMES = {cpu: 'CPU', memory: 'memory'};

/** `1 guest`, `2 guests`. @param {number} count @param {string} noun */
export const counted = (count, noun) => `${count} ${noun}${count === 1 ? '' : 's'}`;
