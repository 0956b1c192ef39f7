// The shared worker: all tabs of a browser use its one socket.

import { attach } from "./hub.js";
// What the hub imports: named here, it is fetched together with the hub.
import "./connection.js";
import "./patch.js";

addEventListener("connect", (event) => attach(event.ports[0]));
