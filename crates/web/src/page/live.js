// The data of the agent: requests to its API, the session, and the live state.

import {useEffect, useRef, useState} from './preact.js';

/**
 * The shortest interval between two reads of the state, in milliseconds, because the agent decides each second. Also
 * the pause before a retry.
 */
const REFRESH = 5000;
/** All events within this time cause one refresh, in milliseconds. */
const GATHER = 1000;
/**
 * The time without a decision after which the data counts as outdated, in milliseconds, if the agent decides each
 * second. If it decides less often, that is three intervals.
 */
const SILENT = 15000;
/** The interval at which the session is checked, in milliseconds, because permissions can change. */
const SESSION = 20000;
/**
 * The age from which a ticket is renewed, and the interval at which its age is checked. A ticket is valid for two
 * hours.
 */
const RENEW = 3600000;
const RENEW_CHECK = 600000;
/**
 * The statuses of a server or an agent that is unavailable or busy, so that a retry can succeed. 0 means no response.
 */
const PASSING = [0, 429, 503];
/** The time limit for a request. A command can take 60 s. */
const PATIENCE = 70000;

/** A failed request. `code` and `data` are described in docs/api.md. */
export class Problem extends Error {
  constructor(status, {message, code, data, errors}) {
    super(message);
    Object.assign(this, {status, code, data, errors});
  }
}

/** The difference between the node's clock and the browser's clock, in milliseconds. */
let ahead = 0;

/** The present time of the node's clock, in milliseconds. All times of the API are from this clock. */
export const now = () => Date.now() + ahead;

/**
 * Sends a request to the API and returns the data of its response. `waits` is the reason why a command has not ended,
 * and `printout` has the lines of the command.
 */
export async function ask(path, method = 'GET', body = {}, retries = method == 'GET' ? 0 : 3) {
  const request = {method, signal: AbortSignal.timeout(PATIENCE)};
  if (method != 'GET') {
    request.headers = {'Content-Type': 'application/json'};
    request.body = JSON.stringify(body);
  }
  let response;
  try {
    response = await fetch(`api/v1/${path}`, request);
  } catch {
    throw new Problem(0, {message: 'The server cannot be reached', code: 'unreachable'});
  }
  const date = Date.parse(response.headers.get('date'));
  if (date) ahead = date - Date.now();
  // The page's own requests can use up the rate limit. A refused command has had no effect.
  if (response.status == 429 && retries) {
    await new Promise((done) => setTimeout(done, 1000 * (+response.headers.get('retry-after') || 1)));
    return ask(path, method, body, retries - 1);
  }
  const answer = await response.json().catch(() => ({message: `The server answered ${response.status}`}));
  if (!response.ok) throw new Problem(response.status, answer);
  if (response.status == 202) return {waits: answer.data.why};
  return answer.printout ? {...answer.data, printout: answer.printout} : answer.data;
}

/**
 * Loads the data at `path`, and again whenever `when` changes: `{data, problem, when, askedAt}`. The old data stays
 * until new data has arrived; `when` and `askedAt` tell to which request it belongs. While the agent does not respond, the
 * request is repeated.
 */
export function useData(path, when) {
  const [answer, setAnswer] = useState({});
  // The wanted path, the number of requests, and the number of the request whose response is shown.
  const last = useRef({asked: 0, shown: 0}).current;
  useEffect(() => {
    let isWanted = true;
    let retry, number, askedAt;
    last.path = path;
    // A response that is overtaken by a newer one is dropped. A slow one counts, or frequent changes would hide all.
    const take = (new_) => {
      if (last.path != path || number < last.shown) return;
      last.shown = number;
      setAnswer((old) => ({...(old.path == path && old), problem: undefined, ...new_, path, when, askedAt}));
    };
    const later = () => (retry = setTimeout(() => (document.hidden ? later() : get()), REFRESH));
    const get = () => {
      number = ++last.asked;
      askedAt = Date.now();
      return ask(path).then(
        (data) => take({data}),
        (problem) => {
          take({problem});
          if (isWanted && PASSING.includes(problem.status)) later();
        },
      );
    };
    if (path) get();
    return () => {
      isWanted = false;
      clearTimeout(retry);
    };
  }, [path, when]);
  return answer.path == path ? answer : {};
}

/**
 * The present time of the node's clock, in milliseconds, updated each second. With `of`, the value that it makes of the
 * time and of `on`: the component is drawn again only if this value changes, because a page can have thousands.
 */
export function useNow(of = (time) => time, on) {
  const [, setValue] = useState();
  useEffect(() => {
    const timer = setInterval(() => setValue(of(now())), 1000);
    return () => clearInterval(timer);
  }, [on]);
  return of(now());
}

/** Whether the browser tab is visible. A hidden tab sends no requests. */
function useIsVisible() {
  const [isVisible, setVisible] = useState(!document.hidden);
  useEffect(() => {
    const update = () => setVisible(!document.hidden);
    document.addEventListener('visibilitychange', update);
    return () => document.removeEventListener('visibilitychange', update);
  }, []);
  return isVisible;
}

/**
 * The creation time of the ticket in the cookie, in milliseconds. `PVE:alice@pve:6B0E1F5E::…` contains it in seconds.
 */
const ticketTime = () => parseInt(document.cookie.match(/PVEAuthCookie=[^;]*?(?::|%3A)([0-9A-F]{8})(?::|%3A)/i)?.[1], 16) * 1000;

/**
 * The user who is logged in to Proxmox VE: `{user, node, may}`; null if nobody is logged in, undefined until this is
 * known. Checks the session again when the page of Proxmox VE has changed its cookie, and renews the ticket while the
 * tab is visible.
 */
export function useSession() {
  const [session, setSession] = useState();
  const [problem, setProblem] = useState();
  const isVisible = useIsVisible();
  // The cookie of the last check, and the time at which to check the same cookie again.
  const last = useRef({again: 0}).current;
  const refresh = () => {
    const {cookie} = Object.assign(last, {cookie: document.cookie, again: Infinity});
    const isLate = () => cookie != last.cookie;
    ask('session').then(
      ({may, ...user}) => {
        if (isLate()) return;
        last.again = Date.now() + SESSION;
        setSession({...user, may: new Set(may)});
        setProblem();
      },
      (problem) => {
        if (isLate()) return;
        const isRefused = problem.status == 401;
        // The agent blocks an address after ten rejected logins, so a rejected ticket is not sent again.
        last.again = isRefused ? Infinity : Date.now() + REFRESH;
        if (isRefused) setSession(null);
        setProblem(isRefused ? undefined : problem);
      },
    );
  };
  useEffect(() => {
    if (!isVisible) return;
    const check = () => (document.cookie != last.cookie || Date.now() > last.again) && refresh();
    check();
    const timer = setInterval(check, 1000);
    return () => clearInterval(timer);
  }, [isVisible]);
  const user = session?.user;
  useEffect(() => {
    if (!user || !isVisible) return;
    const renew = () => now() - ticketTime() > RENEW && ask('session/renew', 'POST').catch(() => {});
    renew();
    const timer = setInterval(renew, RENEW_CHECK);
    return () => clearInterval(timer);
  }, [user, isVisible]);
  return {session, problem, refresh};
}

/**
 * The live state of the agent: `{state, at, problem, news, patience, refresh}`. For a user without permission to see
 * the node, `state` has only `vms`. `at` is the time of the last decision, `news` is a counter that increases with each
 * refresh, and `patience` is the age from which the data counts as outdated.
 */
export function useLive(session) {
  const [live, setLive] = useState({news: 0});
  const isVisible = useIsVisible();
  const refresh = useRef(() => {});
  const user = session?.user;
  const isWhole = session?.may.has('status');
  const interval = live.state?.agent ? live.state.agent.check_interval * 1000 : live.interval;
  const patience = useRef();
  patience.current = Math.max(SILENT, 3 * (interval ?? Infinity));
  // Another user must not see this data.
  useEffect(() => () => setLive({news: 0}), [user]);
  useEffect(() => {
    if (!user || !isVisible) return;
    let stream, retry, due;
    let fetched = 0;
    let lastMessageAt = Date.now();
    let [asked, shown] = [0, 0];
    let isOpen = true;
    const put = (more) => isOpen && setLive((old) => ({...old, ...more}));
    const fetchState = () => {
      fetched = Date.now();
      const number = ++asked;
      // A slow response must not replace a newer one.
      const take = (more) => {
        if (number < shown) return;
        shown = number;
        put(more);
      };
      const state = isWhole ? ask('node') : ask('guests').then((vms) => ({vms}));
      state.then(
        (state) => take({state, problem: undefined, ...(state.at && {at: state.at})}),
        (problem) => take({problem}),
      );
    };
    refresh.current = () => {
      setLive((old) => ({...old, news: old.news + 1}));
      fetchState();
    };
    const gather = () => {
      due ??= setTimeout(() => {
        due = undefined;
        refresh.current();
      }, GATHER);
    };
    const listen = () => {
      stream = new EventSource('api/v1/events/stream');
      stream.addEventListener('tick', (event) => {
        const {at} = JSON.parse(event.data);
        lastMessageAt = Date.now();
        if (isOpen) setLive((old) => ({...old, at, interval: old.at ? Date.parse(at) - Date.parse(old.at) : undefined}));
        if (Date.now() - fetched > REFRESH) fetchState();
      });
      for (const name of REFRESH_EVENTS) stream.addEventListener(name, gather);
      // The stream does not have the events between the last request and its start.
      stream.onopen = gather;
      stream.onerror = () => {
        // The browser does not reconnect if the response was not an event stream.
        if (stream.readyState == EventSource.CLOSED) retry = setTimeout(listen, REFRESH);
        if (Date.now() - fetched > REFRESH) fetchState();
      };
    };
    fetchState();
    listen();
    // After the computer has slept, the stream can be dead without an error.
    const watch = setInterval(() => {
      if (!(Date.now() - lastMessageAt > patience.current)) return;
      lastMessageAt = Date.now();
      stream.close();
      clearTimeout(retry);
      listen();
      fetchState();
    }, REFRESH);
    return () => {
      // A hidden tab gets no decisions, so the time of the last one is unknown.
      put({at: undefined});
      isOpen = false;
      clearTimeout(retry);
      clearTimeout(due);
      clearInterval(watch);
      stream.close();
    };
  }, [user, isWhole, isVisible]);
  return {...live, patience: patience.current, refresh: () => refresh.current()};
}

/** The events after which the page must be refreshed. */
const REFRESH_EVENTS = [
  'changed', 'wants_more', 'host_limit', 'program_killed', 'breaker_opened', 'taken_over', 'by_hand', 'released', 'deselected', 'command',
  'config_loaded', 'config_rejected', 'degraded', 'recovered', 'started', 'stopped', 'lost',
];
