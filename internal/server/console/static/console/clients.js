// The client registry.

import { get } from "./api.js";
import { h } from "./dom.js";
import { count, duration, size } from "./format.js";
import { href } from "./route.js";
import { clientLink, clientName, empty, hint, pageSize, pager, preview, searchForm, table } from "./widgets.js";

const exampleURL = "https://github.com/kvonce/kvonce/blob/main/docs/concepts/client-registry.md#see-the-stored-responses";

/** A newcomer's programs have usually exited, so the list is empty when they first open it. */
const noClients = () => empty(
  "No registered clients. A client leaves this list when it closes or expires. To register one, follow ",
  h("a", { href: exampleURL, rel: "noreferrer" }, "See the stored responses"),
  " in docs/concepts/client-registry.md.");

/** @type {View} */
export const clients = {
  section: "clients",
  title: () => "Clients",
  search: () => searchForm([{ label: "ID of a registered or expired client", name: "id", required: true }], "Show",
    ({ id }) => href("client", { id: id?.trim() })),
  async load({ after }) {
    const page = /** @type {Page & {clients: RegisteredClient[]}} */ (await get("clients", { after, limit: pageSize }));
    const nothing = after ? empty("No more clients.") : noClients();
    return [
      hint("Go clients, kvclient and some HTTP callers register here. The cluster stores a client's responses " +
        "from its first outstanding sequence number on, and returns them to retries."),
      page.clients.length === 0 ? nothing : table(page.clients, {
        ID: (c) => clientLink(c.id),
        Name: (c) => clientName(c.name),
        "First outstanding": (c) => String(c.first_outstanding),
        "Stored responses": (c) => count(c.answers),
        Size: (c) => size(c.answer_bytes),
        User: (c) => preview(c.user),
        Idle: (c) => duration(c.idle_ms),
        "Expires in": (c) => duration(c.ttl_ms - c.idle_ms),
      }),
      pager(page),
    ];
  },
};
