// Uses the console in headless Chromium against a real cluster. The tests share it and run in order.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import axe from "axe-core";
import { launch, newTab, newWindow, signIn } from "./browser.js";
import { Cluster, eventually } from "./cluster.js";

const full = Boolean(process.env.KVONCE_FULL_TESTS);
const cluster = new Cluster();
let browser;
/** A window costs seconds of CPU time, so tests share one. The console's state belongs to a tab. */
let sharedWindow;

/** Runs in the page. Most of a test's time would otherwise be spent waiting for the next refresh. */
function shortenRefreshes() {
  const schedule = window.setTimeout;
  window.setTimeout = (run, ms, ...rest) => schedule(run, ms === 1000 || ms === 2000 ? 400 : ms, ...rest);
}

async function open(t, user, route, { node = "n1", ownWindow } = {}) {
  const context = ownWindow ? await newWindow(browser, ownWindow) : sharedWindow;
  const page = await newTab(context, cluster.url(node));
  t.after(async () => {
    await (ownWindow ? context : page).close();
    assert.deepEqual(page.problems, []);
  });
  await page.addInitScript(shortenRefreshes);
  await page.goto(`${cluster.url(node)}#/${route}`);
  if (user) await signIn(page, cluster.tokens[user]);
  return page;
}

/** Waits until the page shows every text or pattern. */
const sees = (page, ...texts) => eventually(async () => {
  const shown = await page.locator("body").innerText();
  for (const text of texts) assert.ok(text.test?.(shown) ?? shown.includes(text), `${text} is not in:\n${shown}`);
});

const go = (page, route) => page.goto(new URL(`#/${route}`, page.url()).href);
const follow = (page, name) => page.getByRole("link", { name, exact: true }).first().click();
const press = (scope, name) => scope.getByRole("button", { name, exact: true }).click();
const rowNames = (page) => page.getByRole("rowheader").allInnerTexts();

async function act(page, name, consequence) {
  await press(page, name);
  assert.match(await page.getByRole("dialog").innerText(), consequence);
  await press(page.getByRole("dialog"), name);
}

async function tabTo(page, text) {
  await sees(page, text);
  for (let i = 0; i < 50; i++) {
    await page.keyboard.press("Tab");
    if ((await page.evaluate(() => document.activeElement.textContent)) === text) return;
  }
  assert.fail(`the keyboard does not reach ${text}`);
}

const audited = (user, action, ...about) => eventually(() => assert.ok(cluster.auditEvents().some((event) =>
  event.user === user && event.action === action && event.outcome === "APPLIED" && String(event.about ?? "") === String(about))));

const inParallel = (n, send) => Promise.all(Array.from({ length: 64 }, async (_, worker) => {
  for (let i = worker; i < n; i += 64) await send(i);
}));

/** The banner of a cluster whose nodes are healthy, after the tests that leave dead letters. */
const onlyDeadLetters = /Needs attention\. n\d is the leader of 3 nodes\.\s+\d+ dead letters must be [^\n]*\s+Writes\/s/;

const letters = async (consumer) => (await cluster.call("GET", `inbox/dead-letters/${consumer}`)).dead_letters;

const joinLock = (name) => ({ join_lock: { name } });
const putEphemeral = (key) => ({ put: { key, value: "secret-value", ephemeral: true } });

describe("console", () => {
  before(async () => {
    await cluster.start();
    await cluster.addUser("operator", "--operate", "--read", "*");
    await cluster.addUser("monitor", "--monitor");
    await cluster.addUser("shop", "--read", "shop/*", "--read-messages", "orders");
    browser = await launch();
    sharedWindow = await newWindow(browser, { timezoneId: "Asia/Tokyo" }); // times must still be in UTC
    await sharedWindow.newPage(); // a window closes with its last tab
  });
  after(async () => {
    await browser?.close();
    await cluster.stop();
  });

  test("signing in and out", async (t) => {
    const page = await open(t, undefined, "keys");
    await sees(page, "Sign in required");
    await signIn(page, "wrong");
    await sees(page, "token is not recognized");
    await signIn(page, ` ${cluster.tokens.operator} `);
    await sees(page, "No keys.", "Signed in as operator");
    await page.reload();
    await sees(page, "No keys.", "Signed in as operator");
    await follow(page, "Inbox");
    await sees(page, "No consumers.");
    await go(page, "nowhere");
    await sees(page, "Page not found");
    await go(page, "");
    await press(page, "Sign out");
    await sees(page, "Sign in required");
  });

  test("the overview shows health, traffic, nodes and quotas", async (t) => {
    const page = await open(t, "monitor", "");
    await sees(page, /Healthy\. n\d is the leader of 3 nodes/, /Last backup\s+\d.* ago/, /n3\s+\w+\s+\d+.*in \d+ d/s,
      /key_space_bytes\s+0%\s+0 B\s+8\.0 GiB/, /−(30 s|1 min)/);
    await eventually(async () => {
      await cluster.call("POST", "inbox/process/traffic/same", {});
      await cluster.put("traffic", "x");
      assert.match(await page.locator(".tiles").innerText(),
        /Writes\/s\s+[1-9].*p50 latency\s+[\d.]+ m?s.*p99 latency\s+[\d.]+ m?s.*suppressed\s+[1-9]/s);
    });
    assert.match(await page.locator("path.p99").getAttribute("d"), /^M[\d.]+ [\d.]+/);
  });

  test("an operator resolves an uncertain message with only the keyboard", async (t) => {
    await cluster.makeUncertain("payments/order-1", "card network timed out");
    const { downstream_key: downstreamKey, created_at: createdAt } = await cluster.call("GET", "inbox/message/payments/order-1");
    const page = await open(t, "operator", "");
    await sees(page, "1 uncertain message must be resolved");
    await tabTo(page, "order-1");
    await page.keyboard.press("Enter");
    await sees(page, downstreamKey, "card network timed out", /Attempts\s+2/,
      `${createdAt.slice(0, 19).replace("T", " ")} UTC`);

    await tabTo(page, "Resolve as applied");
    await page.waitForResponse(/inbox\/message/);
    await page.waitForResponse(/inbox\/message/); // the focus survives a refresh
    await page.keyboard.press("Enter");
    await page.keyboard.press("Enter"); // Cancel has the focus
    await page.getByRole("dialog").waitFor({ state: "detached" });
    assert.equal(await cluster.state("payments/order-1"), "uncertain");

    await page.keyboard.press("Enter");
    await sees(page, "is not processed again");
    await page.keyboard.press("Shift+Tab");
    await page.keyboard.press("Control+A");
    await page.keyboard.type('"charged');
    await sees(page, "This is not JSON");
    await page.keyboard.type('"\n');
    await sees(page, "order-1 is resolved as applied", /State\s+completed/);
    const redelivery = await cluster.begin("payments/order-1");
    assert.deepEqual([redelivery.status, redelivery.result], ["duplicate", '"charged"']);
    await audited("operator", "inbox resolve", "payments", "order-1", "WAS_APPLIED");
  });

  test("the list of uncertain messages leads to the bulk repair", async (t) => {
    const page = await open(t, "operator", "consumer?consumer=payments&list=uncertain");
    await sees(page, "--key-list", "kvclient inbox resolve CONSUMER --keys-from FILE");
  });

  test("a verdict about an earlier attempt is rejected", async (t) => {
    await cluster.makeUncertain("payments/order-2");
    const page = await open(t, "operator", "message?consumer=payments&key=order-2");
    await press(page, "Resolve as not applied");
    await cluster.call("POST", "inbox/resolve/payments/order-2", { verdict: "not_applied" });
    await cluster.makeUncertain("payments/order-2");
    await press(page.getByRole("dialog"), "Resolve as not applied");
    await sees(page, "the message has changed since you opened it", /Attempts\s+4/);
    assert.equal(await cluster.state("payments/order-2"), "uncertain");

    await act(page, "Resolve as not applied", /attempted again.*can happen twice.*does not deliver the message/s);
    await sees(page, /State\s+released/);
    assert.equal((await cluster.begin("payments/order-2")).status, "granted");
  });

  test("a lost response is reported as an unknown outcome, and not retried", async (t) => {
    await cluster.makeUncertain("payments/order-3");
    const page = await open(t, "operator", "message?consumer=payments&key=order-3");
    let sent = 0;
    await page.route(/inbox\/resolve/, async (route) => {
      sent++;
      await route.fetch();
      await route.abort();
    });
    await act(page, "Reject permanently", /later deliveries are rejected/);
    await sees(page, 'The outcome of "Reject permanently" is unknown', /State\s+dead/, "Rejected by an operator");
    assert.equal(sent, 1);
    assert.equal(await page.getByRole("button", { name: "Retry" }).count(), 0);
  });

  test("a message that was completed with a failed comparison shows that", async (t) => {
    const txn = { compare: [{ key: "absent", exists: true }] };
    await cluster.call("POST", "inbox/process/debits/declined", { txn, record_failed: true });
    const page = await open(t, "operator", "message?consumer=debits&key=declined");
    await sees(page, /State\s+completed/, /Comparison\s+failed/);
  });

  test("an operator retries one dead letter and discards another", async (t) => {
    await cluster.makeDeadLetter("emails/a", "no such mailbox", '{"to":"a@example.com"}');
    await cluster.makeDeadLetter("emails/b", "template is missing", "{}");
    await cluster.fail("emails/c", "connection refused");
    const page = await open(t, "operator", "inbox");
    await sees(page, /emails\s+active\s+0\s+1\s+0\s+0\s+2\s+3/);
    await follow(page, "emails");
    await sees(page, "connection refused");
    await follow(page, "Dead letters (2)");
    await follow(page, "a");
    await sees(page, '{"to":"a@example.com"}', "no such mailbox");
    await act(page, "Retry", /does not deliver the message/);
    await sees(page, "a is readmitted", /Status\s+retried/, "First seen or last retried");
    const overview = await open(t, "operator", "");
    await sees(overview, "2 dead letters must be reviewed", /Dead letters\s+3/); // An earlier test left one.
    await overview.close();
    const redelivery = await cluster.call("POST", "inbox/process/emails/a", { body: '{"to":"a@example.com"}' });
    assert.equal(redelivery.httpStatus, 200);
    await sees(page, /State\s+completed/);
    await audited("operator", "inbox retry", "emails", "a");

    await follow(page, "emails");
    await page.getByLabel("Message key").fill("b ");
    await press(page, "Look up");
    await sees(page, "No record of this message", "ends with a space");
    await go(page, "message?consumer=emails&key=b");
    await act(page, "Discard", /deleted permanently/);
    await sees(page, "is discarded");
    assert.deepEqual((await cluster.call("GET", "inbox/dead-letters/emails")).dead_letters, []);
    await audited("operator", "inbox discard", "emails", "b");
  });

  /** The dead letters of the consumer "ledger": these, and 30 with another error. */
  const refused = full ? 500 : 100;

  test("many dead letters are filtered and retried with one confirmation", async (t) => {
    const errorOf = (i) => (i < refused ? `dial tcp 10.0.0.${i % 7}:5432: connection refused (order-${i})` : `account ${i} is closed`);
    await inParallel(refused + 30, (i) => cluster.makeDeadLetter(`ledger/order-${i}`, errorOf(i), "{}"));
    const page = await open(t, "operator", "");
    await sees(page, "Needs attention.", new RegExp(`${refused / 100}3\\d dead letters must be reviewed`));
    await go(page, "consumer?consumer=ledger");
    await sees(page, new RegExp(String.raw`dial tcp #: connection refused \(#\)\s+${refused}\s.*account # is closed\s+30\s`, "s"),
      `${refused + 30} dead letters, newest first`);
    const times = () => page.locator('td[data-label="Last delivery"]').allInnerTexts();
    const newest = await times();
    await follow(page, "Show oldest first");
    await sees(page, `${refused + 30} dead letters, oldest first`);
    const sorted = [...await times(), ...newest.toReversed()];
    assert.deepEqual([sorted.length, sorted], [100, sorted.toSorted()]);

    await page.getByLabel("Error contains").fill("Connection refused");
    await page.getByLabel("Status").selectOption("waiting");
    await page.getByLabel("From (UTC)").fill("2020-01-01 00:00");
    await page.waitForResponse(/dead-letters/);
    await page.waitForResponse(/dead-letters/); // the input survives a refresh
    await press(page, "Filter");
    await act(page, `Retry ${refused} dead letters`,
      /ledger.*Connection refused.*waiting.*2020-01-01 00:00.*does not deliver/s);
    await sees(page, `${refused} of ${refused} dead letters readmitted.`, `Failing (${refused})`, "No messages.");
    for (const { text, retried } of await letters("ledger")) assert.equal(retried, text.includes("refused"), text);
    await audited("operator", "inbox retry", "ledger", `order-${refused - 1}`);
  });

  test("a bulk action skips what has changed, shows its progress and can be cancelled", async (t) => {
    const [changed, left] = [`order-${refused}`, refused + 1];
    const page = await open(t, "operator", "consumer?consumer=ledger&list=dead_letters");
    await follow(page, "account # is closed");
    await press(page, "Discard 30 dead letters");
    const { fingerprint } = (await letters("ledger")).find(({ key }) => key === changed);
    await cluster.call("POST", `inbox/retry/ledger/${changed}`, { fingerprint });
    await press(page.getByRole("dialog"), "Discard 30 dead letters");
    await sees(page, "29 of 30 dead letters discarded.", `1 skipped (changed after the list was read): ${changed}`);
    assert.equal((await letters("ledger")).length, left);

    await follow(page, "Clear the filter");
    let sent = 0;
    let release;
    const cancelled = new Promise((resolve) => (release = resolve));
    await page.evaluate(() => (AbortSignal.timeout = () => undefined)); // however long the requests are held
    await page.route(/inbox\/discard/, async (route) => {
      if (++sent > 10) await cancelled;
      await route.continue();
    });
    await act(page, `Discard ${left} dead letters`, new RegExp(`${left} of them were retried.*deleted permanently`, "s"));
    await sees(page, `10 of ${left} sent`);
    await press(page.getByRole("dialog"), "Cancel");
    release();
    await sees(page, `18 of ${left} dead letters discarded.`, `${left - 18} not sent because you cancelled`,
      `Dead letters (${left - 18})`);
  });

  test("an operator finds a request by the key that its caller sent", async (t) => {
    const keys = ["5:pay-1", "6:pay-10"].map((key) => `request 3:ada,4:POST,8:/charges,${key},`);
    for (const key of keys) await cluster.begin(`web/${encodeURIComponent(key)}`, {});
    const page = await open(t, "operator", "message?consumer=web&key=pay-1");
    await follow(page, "Search for it as an Idempotency-Key");
    await eventually(async () => assert.deepEqual(await rowNames(page), [keys[0]]));
    await page.getByLabel("Idempotency-Key").fill("pay-10");
    await press(page, "Find");
    await eventually(async () => assert.deepEqual(await rowNames(page), [keys[1]]));
  });

  test("an operator finds a crashing message by its downstream key, stops it and rejects it", async (t) => {
    const attempt = () => cluster.begin("refunds/r-17", { external: true, span_ms: 86_400_000, lease_ms: 1000, alone: true });
    const { downstream_key: downstreamKey } = await attempt();
    const page = await open(t, "operator", "inbox");
    await follow(page, "Find messages by key prefix or downstream key");
    const search = async (text) => {
      await page.getByLabel("Key prefix or downstream key").fill(text);
      await press(page, "Find");
    };
    await search("order-99");
    await sees(page, /order-99\s+ledger\s+Failing.*order-99\s+ledger\s+Dead letters/s);
    await eventually(async () => assert.equal((await attempt()).status, "granted"));
    await search(`${downstreamKey}-step`);
    await eventually(async () => assert.deepEqual(await rowNames(page), ["r-17"]));
    await follow(page, "r-17");
    await sees(page, /Lost grants\s+1/, /Crashes\s+1/);

    await act(page, "Stop", /No new attempt starts/);
    await sees(page, "An operator has stopped this message");
    assert.equal((await attempt()).stopped, true);
    await go(page, "");
    await sees(page, "Needs attention.", /stopped/);
    await go(page, "consumer?consumer=refunds&list=stopped");
    await follow(page, "r-17");
    await act(page, "Reject permanently", /dead-lettered/);
    await sees(page, /State\s+dead/);

    await go(page, "message?consumer=refunds&key=r-18");
    await sees(page, "No record of this message");
    await act(page, "Stop", /No new attempt starts/);
    await act(page, "Unstop", /continues from its current state/);
    await sees(page, "r-18 is no longer stopped");
    assert.equal((await cluster.begin("refunds/r-18")).status, "granted");
  });

  test("an operator pauses and resumes consumers", async (t) => {
    const accepts = async (consumer) => (await cluster.begin(`${consumer}/${crypto.randomUUID()}`)).status === "granted";
    const page = await open(t, "operator", "consumer?consumer=emails");
    await act(page, "Pause", /others wait in the broker/);
    await sees(page, /Status\s+paused/);
    assert.deepEqual([await accepts("emails"), await accepts("payments")], [false, true]);
    await act(page, "Resume", /process the waiting messages/);
    await sees(page, /Status\s+active/);
    assert.ok(await accepts("emails"));

    await follow(page, "Inbox");
    await act(page, "Pause all", /do not exist yet/);
    await sees(page, "unless resumed individually");
    assert.equal(await accepts("payments"), false);
    await act(page, "Resume all", /paused individually/);
    await sees(page, "All consumers are resumed");
    assert.ok(await accepts("payments"));
    await audited("operator", "inbox pause", "emails");
    await audited("operator", "inbox resume-all");
  });

  test("a monitor user cannot read data or act", async (t) => {
    await cluster.makeUncertain("orders/secret-key");
    await cluster.put("shop/secret-key", "secret-value");
    const page = await open(t, "monitor", "");
    const bodies = [];
    page.on("response", (response) => bodies.push(response.text().catch(() => "")));
    await sees(page, "must be resolved by an operator");
    await page.waitForResponse(/v1\/cluster/);
    const received = (await Promise.all(bodies)).join();
    assert.match(received, /"waiting":\[\]/);
    assert.doesNotMatch(received, /secret-/);

    for (const route of ["inbox", "consumer?consumer=orders", "message?consumer=orders&key=secret-key", "keys",
      "key?key=shop/secret-key"]) {
      await go(page, route);
      await page.reload();
      await sees(page, "Permission denied", "user monitor needs the read permission");
      assert.equal(await page.locator("#content :is(table, dl, .actions)").count(), 0, route);
    }
    const resolve = await cluster.call("POST", "inbox/resolve/orders/secret-key", { verdict: "applied" }, { user: "monitor" });
    assert.equal(resolve.httpStatus, 403);
  });

  test("a user with narrow permissions finds their data, and cannot act", async (t) => {
    const page = await open(t, "shop", "keys");
    await sees(page, "Permission denied");
    await page.getByLabel("Prefix").fill("shop/");
    await press(page, "Browse");
    await sees(page, "secret-value");
    await follow(page, "Inbox");
    await page.getByLabel("Consumer").fill("orders");
    await page.getByLabel("Message key").fill("secret-key");
    await press(page, "Look up");
    await act(page, "Resolve as applied", /cannot be undone/);
    await sees(page, "was rejected: user shop needs the operate permission");
    assert.equal(await cluster.state("orders/secret-key"), "uncertain");
  });

  test("a denied user gets links to the data that it may read", async (t) => {
    const page = await open(t, "shop", "");
    await sees(page, "Permission denied");
    await follow(page, "shop/*");
    await sees(page, "secret-value");
    await follow(page, "Inbox");
    await sees(page, "Permission denied");
    await follow(page, "orders");
    await sees(page, "secret-key");
  });

  test("a search with unchanged text runs again", async (t) => {
    await cluster.addUser("newcomer", "--read", "other/*");
    const page = await open(t, "newcomer", "keys?prefix=shop%2F");
    await sees(page, "Permission denied");
    await cluster.kvclient("role", "set", "newcomer", "--read", "shop/*");
    await press(page, "Browse");
    await sees(page, "secret-value");
  });

  test("markup in names, payloads and errors stays text", async (t) => {
    const markup = `<img src=x onerror="document.title='run'"></td><b>&amp;#?%2F+`;
    const encoded = encodeURIComponent(markup);
    await cluster.put(encoded, markup);
    await cluster.makeDeadLetter(`${encoded}/${encoded}`, markup, markup);
    const page = await open(t, "operator", "");
    const showsOnlyText = async (times) => {
      await eventually(async () => assert.equal((await page.locator("body").innerText()).split(markup).length - 1, times));
      assert.equal(await page.locator("img, b").count(), 0);
    };
    await showsOnlyText(3);
    await follow(page, markup);
    await showsOnlyText(5);
    await press(page, "Discard");
    await showsOnlyText(9);
    await go(page, `consumer?consumer=${encoded}`);
    await showsOnlyText(3);
    await go(page, `consumer?consumer=${encoded}&error=${encoded}&find=${encoded}`);
    await press(page, "Discard 1 dead letter");
    await showsOnlyText(6);
    await go(page, `keys?prefix=${encoded.slice(0, 6)}`);
    await showsOnlyText(2);
    await assert.rejects(page.evaluate(() => (document.body.innerHTML = "<b>")), /TrustedHTML/);
    await eventually(() => assert.match(page.problems.pop(), /TrustedHTML/));
  });

  test("binary names and 64-bit sequences are exact", async (t) => {
    await cluster.makeDeadLetter("bin%FF/a%2F..%2F%FE", "rejected", "");
    await cluster.call("POST", "inbox/process/accounts/m", '{"entity":"e","sequence":18446744073709551615}');
    const page = await open(t, "operator", "inbox");
    await follow(page, "bin\\xFF");
    await follow(page, "a/../\\xFE");
    await act(page, "Retry", /readmitted/);
    await sees(page, /Status\s+retried/);
    assert.equal(await cluster.state("bin%FF/a%2F..%2F%FE"), "released");
    await go(page, "message?consumer=accounts&key=m");
    await sees(page, "sequence 18446744073709551615");
    await go(page, "message?consumer=..&key=stats");
    await sees(page, "use kvclient");
  });

  test("keys update live", async (t) => {
    const page = await open(t, "operator", "keys?prefix=flags/");
    await sees(page, "No keys with this prefix.");
    await cluster.put("flags/beta", "off");
    await sees(page, /flags\/beta\s+off\s+\d+\s+–/);
    await cluster.put("flags/beta", "on", "?ttl=2h");
    await sees(page, /flags\/beta\s+on\s+\d+\s+(2 h|1 h 5\d min)/);
    await follow(page, "flags/beta");
    await sees(page, /Value\s+on/, /TTL\s+(2 h|1 h 5\d min)/);
    await cluster.call("DELETE", "kv/flags/beta");
    await sees(page, "This key does not exist.");
  });

  test("an ephemeral key does not look permanent", async (t) => {
    const client = await cluster.register(t, "worker");
    await client.write([putEphemeral("workers/1")]);
    const page = await open(t, "operator", "keys?prefix=workers/");
    await sees(page, /workers\/1\s+secret-value\s+\d+\s+ephemeral/);
    await follow(page, "workers/1");
    await sees(page, /TTL\s+ephemeral/, "deleted when its client closes or expires");
  });

  test("the registry lists a client with its sequence, responses and expiry", async (t) => {
    const page = await open(t, "monitor", "clients");
    await sees(page, "No registered clients.");
    const example = await page.getByRole("link", { name: "See the stored responses" }).getAttribute("href");
    const [file, anchor] = example.split("/blob/main/")[1].split("#");
    assert.equal(anchor, "see-the-stored-responses");
    assert.match(readFileSync(new URL(`../../../../${file}`, import.meta.url), "utf8"), /^## See the stored responses$/m);
    cluster.holdClient();
    await eventually(async () => {
      const [client] = (await cluster.call("GET", "clients")).clients;
      const cells = await page.locator("tbody tr > *").allInnerTexts();
      assert.deepEqual(cells.slice(0, 4), [client.id, client.name, `${client.first_outstanding}`, `${client.answers}`]);
      assert.match(cells.at(-1), /^(1 h|5\d min)/);
    });
  });

  test("a client's page shows its responses, and then the verdicts of its tombstone", async (t) => {
    const client = await cluster.register(t, "billing@web-1:1234");
    await client.write([putEphemeral("services/billing")]);
    await client.write([{ get: { key: "services/billing" } }], 2);
    await client.write([{ increment: { key: "services/billing" } }], 2);
    await client.write([joinLock("invoices")], 2);
    const page = await open(t, "operator", "clients");
    await follow(page, client.id);
    await sees(page, /State\s+registered\s+Name\s+billing@web-1:1234\s+User\s+root\s+First outstanding\s+2/,
      /Term\s+2\s+applied\s+\d+ B\s+\d+\s+3\s+not applied/, /invoices\s+holding/, "services/billing");
    assert.doesNotMatch(await page.content(), /secret-value/);
    await client.expire();
    await follow(page, "All clients");
    await page.getByLabel("ID of a").fill(` ${client.id} `);
    await press(page, "Show");
    await sees(page, /State\s+expired/, /1\s+unknown\s+2\s+applied\s+3\s+not applied\s+4\s+applied\s+5 and later\s+not applied/);
    await go(page, "client?id=18446744073709551615");
    await sees(page, "no record of this ID", /1 and later\s+unknown/);
    await go(page, "client?id=billing");
    await sees(page, "The request was rejected");
  });

  test("locks link to their holders and waiters, and markup in their names stays text", async (t) => {
    const markup = `<img src=x onerror="document.title='run'"></td><b>&amp;?%2F+`;
    const [holder, waiter] = [await cluster.register(t, `first${markup}`), await cluster.register(t, `second${markup}`)];
    await holder.write([joinLock(`lock${markup}`), joinLock("other"), putEphemeral(`key${markup}`)]);
    await waiter.write([joinLock(`lock${markup}`)]);
    const page = await open(t, "operator", "clients");
    const showsAsText = async (...names) => {
      await sees(page, ...names.map((name) => name + markup));
      assert.equal(await page.locator("img, b").count(), 0);
    };
    await showsAsText("first", "second");
    await follow(page, "Locks");
    await showsAsText("lock", "first", "second");
    await sees(page, /holding\s+\d+\s+\d+\s+first.*waiting\s+\d+\s+\d+\s+second/s);
    await page.locator("[data-label=Client] a").first().click();
    await showsAsText("first", "lock", "key");
    await follow(page, `lock${markup}`);
    await holder.expire();
    await sees(page, /holding\s+\d+\s+\d+\s+second/);
  });

  test("locks and a client's lists are paged", async (t) => {
    const client = await cluster.register(t, "worker");
    const names = Array.from({ length: 52 }, (_, i) => `shard/${100 + i}`);
    await Promise.all(names.map((name) => client.write([joinLock(name)])));
    const page = await open(t, "operator", "locks?prefix=shard/");
    const lists = (rows) => eventually(async () => assert.deepEqual(await rowNames(page), rows));
    await lists(names.slice(0, 50));
    await follow(page, "Next page");
    await lists(names.slice(50));
    await go(page, `client?id=${client.id}`);
    await sees(page, "Stored responses");
    await follow(page, "Next page");
    await lists(["51", "52", ...names.slice(50)]);
    await follow(page, "First page");
    await sees(page, /Term\s+1\s+applied/, names[0]);
  });

  test("a restricted user sees only the locks and ephemeral keys that it may read", async (t) => {
    await cluster.addUser("shop-monitor", "--monitor", "--read", "shop/*");
    const client = await cluster.register(t, "worker");
    await client.write([joinLock("payroll/run"), joinLock("shop/sync"), putEphemeral("payroll/up"), putEphemeral("shop/up")]);
    const page = await open(t, "shop", "locks");
    await sees(page, "Permission denied");
    await go(page, `client?id=${client.id}`);
    await sees(page, `Client ${client.id}`, "Permission denied");
    await signIn(page, cluster.tokens["shop-monitor"]);
    await sees(page, "shop/sync", "shop/up", "Only keys that you may read");
    assert.doesNotMatch(await page.content(), /payroll/);
    await follow(page, "Locks");
    await sees(page, "Client name", "shop/sync", "Only locks whose keys you may read");
    assert.doesNotMatch(await page.content(), /payroll/);
  });

  // A load balancer can send the page's requests to an older node than the one that served it.
  test("a node without the routes for locks and clients is reported as too old", async (t) => {
    const page = await open(t, "monitor", "clients");
    await page.route(/v1\/(locks|clients\/show)/, (route) => route.continue({ url: `${cluster.url("n1")}v1/missing` }));
    for (const [route, title] of [["locks", "Prefix"], ["client?id=1", "Client 1"]]) {
      await go(page, route);
      await sees(page, title, "This node is too old for this page");
    }
  });

  test("a view shows that it is loading, and a late response does not replace a newer view", async (t) => {
    const page = await open(t, "operator", "clients");
    await sees(page, "First outstanding");
    await page.evaluate(() => (AbortSignal.timeout = () => undefined)); // however long the request is held
    const held = new Promise((resolve) => page.route(/v1\/kv/, resolve));
    await follow(page, "Keys");
    const route = await held;
    await sees(page, "Loading…", "Waiting for this node to respond");
    await follow(page, "Clients");
    await sees(page, "First outstanding");
    await page.evaluate(() => {
      const content = document.querySelector("#content");
      new MutationObserver(() => (window.shown += content.textContent)).observe(content, { subtree: true, childList: true });
    });
    await Promise.all([page.waitForResponse(/v1\/kv/), route.continue()]);
    await page.waitForResponse(/v1\/clients/);
    assert.doesNotMatch(String(await page.evaluate(() => window.shown)), /secret-value/);
  });

  /** An audit is expensive. These views have the tiles, charts, tables, forms and buttons. */
  const auditedOnPhone = ["overview", "dead-letters", "dialog"];

  for (const [device, colorScheme, viewport] of [
    ["desktop", "light", { width: 1280, height: 800 }], ["phone", "dark", { width: 360, height: 740 }],
  ]) {
    test(`every view is accessible and fits a ${device} in ${colorScheme} mode`, async (t) => {
      const long = "x".repeat(200);
      await cluster.put(long, long.repeat(10));
      await cluster.makeDeadLetter(`${device}/${long}`, long, long.repeat(10));
      const names = ["billing-worker@billing-worker-7d9f8c6b5-x2k4q.eu-west-1.compute.internal:12345", `${long}@host:1`, "gone"];
      const clients = await Promise.all(names.map((name) => cluster.register(t, name)));
      for (const client of clients) await client.write([joinLock("deploy"), joinLock(long), putEphemeral(long + client.id)]);
      await clients[2].expire();
      const page = await open(t, undefined, "", { ownWindow: { colorScheme, viewport } });
      await page.evaluate(axe.source);
      const check = async (name, text) => {
        await sees(page, text);
        const directory = process.env.KVONCE_SCREENSHOTS;
        if (directory) await page.screenshot({ path: join(directory, `${device}-${name}.png`), fullPage: name !== "dialog" });
        if (full || device === "desktop" || auditedOnPhone.includes(name)) {
          const { violations } = await page.evaluate(() => window.axe.run({ preload: false, resultTypes: ["violations"] }));
          assert.deepEqual(violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`), [], name);
        }
        assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= document.documentElement.clientWidth), name);
      };
      await check("sign-in", "Sign in required");
      await signIn(page, cluster.tokens.operator);
      for (const [name, route, text] of [
        ["overview", "", "Quotas"], ["inbox", "inbox", "Pause all"], ["consumer", "consumer?consumer=orders", "secret-key"],
        ["dead-letters", `consumer?consumer=${device}`, "Last delivery"],
        ["dead-letter", `message?consumer=${device}&key=${long}`, "Payload"], ["keys", "keys", "Revision"],
        ["find", "find?find=order-", "Next page"],
        ["key", "key?key=shop/secret-key", "Created at"], ["clients", "clients", "@host:1"],
        ["client", `client?id=${clients[1].id}`, "Ephemeral keys"], ["locks", "locks", "Client name"],
        ["expired-client", `client?id=${clients[2].id}`, "and later"],
        ["uncertain", "message?consumer=orders&key=secret-key", "Resolve as applied"],
      ]) {
        await go(page, route);
        await check(name, text);
      }
      await press(page, "Resolve as applied");
      await check("dialog", "cannot be undone");
      const background = await page.evaluate(() => getComputedStyle(document.documentElement).backgroundColor);
      assert.equal(Number(/\d+/.exec(background)[0]) < 128, colorScheme === "dark");
    });
  }

  test("the page survives a leader change, and the loss of its own node", async (t) => {
    const leader = await cluster.leader();
    const followerPage = await open(t, "operator", "", { node: leader === "n1" ? "n2" : "n1" });
    const leaderPage = await open(t, "operator", "message?consumer=orders&key=secret-key",
      { node: leader, ownWindow: {} });
    await sees(followerPage, /n\d is the leader/);
    await sees(leaderPage, /State\s+uncertain/, `node ${leader}`);

    await leaderPage.evaluate(() => { // the console's own timeout is 15 s
      const { timeout } = AbortSignal;
      AbortSignal.timeout = (ms) => timeout.call(AbortSignal, window.patient ? ms : 2000);
    });
    cluster.signal(leader, "SIGSTOP"); // a killed node could be back before either page notices
    try {
      await sees(followerPage, `${leader}: unreachable`, new RegExp(`(?!${leader})n\\d is the leader`));
      await sees(leaderPage, "This node is unreachable", "The data below is from", /State\s+uncertain/);
      const other = await leaderPage.getByRole("alert").getByRole("link").first().getAttribute("href");
      assert.equal(other, followerPage.url().replace(/#.*/, new URL(leaderPage.url()).hash));
    } finally {
      cluster.signal(leader, "SIGKILL");
    }
    await leaderPage.evaluate(() => (window.patient = true));
    await eventually(async () => assert.equal(await leaderPage.getByRole("alert").innerText(), ""));
    await cluster.leader();
    await act(leaderPage, "Resolve as applied", /cannot be undone/);
    await sees(leaderPage, /State\s+completed/);
    await sees(followerPage, onlyDeadLetters);
  });

  test("a node that restarts without a quorum does not report an empty cluster", async (t) => {
    const page = await open(t, "operator", "");
    await sees(page, /Keys\s+[1-9]/);
    const others = ["n2", "n3"];
    for (const node of others) cluster.signal(node, "SIGSTOP");
    try {
      cluster.signal("n1", "SIGKILL");
      await sees(page, "This node is starting");
      await sees(page, "needs a quorum");
      if (cluster.hasSnapshot("n1")) {
        t.diagnostic("the node has a snapshot, and shows the counts from it");
        await sees(page, "needs a quorum", /Keys\s+\d/);
      } else {
        await sees(page, "needs a quorum", "its counts are unknown", /Uncertain messages\s+–\s+Dead letters\s+–\s+Keys\s+–/);
      }
    } finally {
      for (const node of others) cluster.signal(node, "SIGCONT");
    }
    await sees(page, onlyDeadLetters, /Keys\s+[1-9]/);
  });

  test("many keys and messages are shown one page at a time", async (t) => {
    const keys = full ? 100_000 : 2000;
    const messages = Number(process.env.KVONCE_TEST_MESSAGES ?? 1100); // each takes a request
    const id = (i) => String(i).padStart(6, "0");
    const node = await cluster.leader();
    const post = async (path, body) => assert.equal((await cluster.call("POST", path, body, { node })).httpStatus, 200);
    await inParallel(keys / 100, (i) => post("txn",
      { then: Array.from({ length: 100 }, (_, j) => ({ put: { key: `many/${id(100 * i + j)}`, value: "v" } })) }));
    await inParallel(messages, (i) => post(`inbox/begin/many/${id(i)}`, { owner: "worker" }));

    const page = await open(t, "operator", "keys?prefix=many/");
    await sees(page, "many/000049");
    await follow(page, "many/000049");
    await sees(page, "Created at revision");
    await page.goBack();
    await eventually(async () => assert.ok(await page.evaluate(() => scrollY > 500), "Back restores the position"));
    await follow(page, "Next page");
    await sees(page, "many/000099");
    assert.deepEqual(await rowNames(page), Array.from({ length: 50 }, (_, i) => `many/${id(50 + i)}`));
    await go(page, `keys?prefix=many/&start=many/${id(keys - 10)}`);
    await sees(page, `many/${id(keys - 1)}`);
    assert.equal(await page.getByRole("link", { name: "Next page" }).count(), 0);

    await go(page, "consumer?consumer=many");
    await sees(page, `In progress (${messages.toLocaleString("en")})`, `${messages.toLocaleString("en")} messages, oldest`,
      "does not refresh");
    const first = await rowNames(page);
    await follow(page, "Next page");
    await sees(page, "First page");
    assert.equal(new Set([...first, ...(await rowNames(page))]).size, 100);
    const slowest = await page.evaluate(() => Math.max(...performance.getEntriesByType("resource")
      .filter(({ name }) => name.includes("/v1/")).map(({ duration }) => duration)));
    t.diagnostic(`slowest request: ${slowest.toFixed()} ms`);
  });
});
