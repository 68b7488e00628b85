// Drives the status page in headless Chromium. src/http/tests/page.rs starts the server and runs this.
// usage: node page.js PORT MARKUP

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import process from "node:process";
import { chromium } from "playwright-core";

const [port, markup] = process.argv.slice(2);
const browser = await chromium.launch({
  executablePath: execFileSync("which", ["chromium"], { encoding: "utf8" }).trim(),
  // The second name stands for a host beyond loopback. No other name resolves.
  args: ["--disable-quic", "--host-resolver-rules=MAP georepl.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
});
try {
  const origin = `http://127.0.0.1:${port}`;
  const page = await browser.newPage();
  page.setDefaultTimeout(120_000);
  /** @type {string[]} */
  const problems = [];
  page.on("pageerror", (error) => problems.push(String(error)));
  page.on("console", (message) => message.type() === "error" && problems.push(message.text()));
  page.on("request", (request) => request.url().startsWith(origin) || problems.push(request.url()));
  /** @param {string} text */
  const range = (text) => page.locator("#range").getByText(text, { exact: true }).waitFor();
  const names = () => page.locator("#topics .name").allTextContents();

  await page.goto(origin);
  await range("1–50 of 10,000");
  assert.equal(await page.title(), "west: 1 stuck - georepl");
  assert.deepEqual((await names()).slice(0, 4), [markup, "slow", "held", "behind"].map((name) => `shop/eu/${name}`));
  assert.equal(await page.locator("#topics .text").first().textContent(), `refused the remote says ${markup}`);
  assert.equal(await page.locator("#findings p").first().textContent(), `<b> to north: ${markup}`);
  assert.equal(await page.locator("#findings code").textContent(), "georepl resume --remote north '<b>'");
  assert.equal(await page.locator("img, #injected").count(), 0);
  assert.deepEqual(await page.locator("#remotes td:first-child").allTextContents(), ["north", "east"]);
  assert.equal(await page.locator("#backlog b").textContent(), "5,410 entries");
  assert.equal(await page.locator("#bookies .writable").count(), 4);
  await page.locator("#repairs").getByText("Under-replicated ledgers").waitFor();
  // Each of the three charts gets a line for each remote.
  await page.waitForFunction(() => [...document.querySelectorAll("polyline")].filter((line) => line.points.length > 1).length === 6);
  assert.ok((await page.locator("*").count()) < 1500, "the document does not grow with the topics");

  await page.click("#next");
  await range("51–100 of 10,000");
  assert.equal((await names())[0], "shop/eu/t0046");
  await page.fill("#filter", "t777");
  await range("1–10 of 10");
  assert.ok(await page.isDisabled("#next"));
  await page.fill("#filter", "nothing");
  await page.getByText("No matching topics.").waitFor();
  await page.fill("#filter", "north");
  await range("1–2 of 2");
  assert.deepEqual(await names(), [`shop/eu/${markup}`, "shop/eu/slow"]);

  await page.setViewportSize({ width: 390, height: 800 });
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 390);
  for (const shown of await page.locator("#topics tr:first-child td").all()) {
    const box = await shown.boundingBox();
    assert.ok(box && box.x + box.width <= 390, `${await shown.textContent()} is off the screen`);
  }

  const receiver = await browser.newPage();
  await receiver.route("**/v1/overview*", async (route) => {
    const sender = await (await route.fetch()).json();
    const arrival = { peer: markup, last_arrival: sender.time - 180_000 };
    const json = { ...sender, remotes: [], replications: [], matching: 0, received_matching: 1 };
    const dropped = [{ remote: "east", cause: "skip", entries: 7, topic: markup, time: sender.time }];
    await route.fulfill({ json: { ...json, dropped, peers: [{ ...arrival, topics: 1 }], received: [{ ...arrival, topic: "orders" }] } });
  });
  await receiver.goto(origin);
  await receiver.locator("#received").getByText("3 min ago").waitFor();
  assert.deepEqual(await receiver.locator("#peers td").allTextContents(), [markup, "1", "3 min ago"]);
  assert.ok(await receiver.locator("#dropped").getByText("skip").isVisible());
  assert.ok(await receiver.getByText("Nothing is being replicated").isHidden());
  await receiver.route("**/v1/overview*", async (route) => {
    const json = await (await route.fetch()).json();
    json.remotes[0].quarantine = 2;
    await route.fulfill({ json });
  });
  await receiver.getByText("Entries in quarantine, which north lacks: 2").waitFor();
  await receiver.unrouteAll({ behavior: "ignoreErrors" });
  await receiver.close();
  assert.deepEqual(problems, []);

  await page.route("**/v1/overview*", (route) => route.abort());
  await page.getByText("georepl does not respond").waitFor();
  await page.unrouteAll();
  await page.locator("#offline").waitFor({ state: "hidden" });

  // Under another name the page needs the token as its password.
  for (const [password, status] of /** @type {const} */ ([["wrong", 401], ["token", 200]])) {
    const named = await browser.newPage({ httpCredentials: { username: "any", password } });
    named.setDefaultTimeout(120_000);
    assert.equal((await named.goto(`http://georepl.test:${port}/`))?.status(), status);
    if (status === 200) await named.getByText("1–50 of 10,000").waitFor();
  }
} finally {
  await browser.close();
}
