// A WebSocket to whichever master answers.

const WATCH_PATH = new URL("../../../v1/watch", import.meta.url).pathname; // with the path of a proxy
const SILENT_MS = 2500; // a master sends its status every second
const LEADERLESS_MS = 3000; // a master that hears no leader may be the one that is cut off

/**
 * Returns where the token may be sent: never in the clear if the web UI or the master has TLS. A page that is not at a
 * master's own address came through a proxy or a tunnel, which finds the next master itself.
 */
export function originsOf(own, masters) {
  const secure = (url) => url.startsWith("https:");
  const usable = secure(own)
    ? masters.map((url) => url.replace("http:", "https:"))
    : masters.filter((url) => !secure(url));
  const origins = usable.map((url) => new URL(url).origin);
  return origins.includes(own) ? [...new Set([own, ...origins])] : [own];
}

export class Connection {
  origins = [location.origin];
  origin = location.origin;
  failures = 0;
  socket = null;
  timer = null;
  liveAt = 0;

  /** `listener` has `opened()`, `received(message)` and `lost(allMastersTried)`. */
  constructor(listener) {
    this.listener = listener;
  }

  open() {
    this.close();
    this.liveAt = performance.now();
    this.expectMessage();
    this.socket = new WebSocket(this.origin.replace("http", "ws") + WATCH_PATH);
    this.socket.onopen = () => this.listener.opened();
    this.socket.onclose = this.socket.onerror = () => this.tryNext();
    this.socket.onmessage = (event) => {
      this.expectMessage();
      for (const message of JSON.parse(event.data)) if (this.socket) this.receive(message);
    };
  }

  close() {
    clearTimeout(this.timer);
    if (!this.socket) return;
    Object.assign(this.socket, { onopen: null, onclose: null, onerror: null, onmessage: null }).close();
    this.socket = null;
  }

  send(message) {
    if (this.socket?.readyState === WebSocket.OPEN) this.socket.send(JSON.stringify(message));
  }

  receive(message) {
    this.listener.received(message);
    if (message.type !== "status") return;
    this.origins = originsOf(location.origin, message.masters);
    this.failures = 0;
    if (message.live) this.liveAt = performance.now();
    else if (performance.now() - this.liveAt > LEADERLESS_MS) {
      this.failures = -1; // this one did answer
      this.tryNext();
    }
  }

  expectMessage() {
    clearTimeout(this.timer);
    const slowLine = this.failures >= this.origins.length;
    this.timer = setTimeout(() => this.tryNext(), SILENT_MS * (slowLine ? 4 : 1));
  }

  tryNext() {
    this.close();
    this.failures += 1;
    const rounds = Math.floor(this.failures / this.origins.length);
    this.origin = this.origins[(this.origins.indexOf(this.origin) + 1) % this.origins.length];
    this.timer = setTimeout(() => this.open(), Math.min(1000, rounds * 100));
    this.listener.lost(rounds > 0);
  }
}
