// The shared worker: all tabs of a browser use its one socket.

import { attach } from "./hub.js";

addEventListener("connect", (event) => attach(event.ports[0]));
