// Reservations on the cluster and node pages.

import assert from "node:assert/strict";
import { test } from "node:test";
import { admin, signIn } from "../support/session.js";

const DAY_US = 86_400e6;

test("reservations are listed, and lead to their nodes and GPUs", async (context) => {
  const nowUs = Date.now() * 1000;
  const reserve = async (request) => {
    const reservation = await admin("POST", "reservations", request);
    context.after(() => admin("DELETE", `reservations/${request.name}`));
    return reservation;
  };
  const { nodes } = await admin("GET", "nodes");
  const hasFreeGpu = (node) => node.state === "ready" && node.devices.some((device) => !device.runs.length && !device.withheld);
  const { pool } = nodes.find(hasFreeGpu);
  const paper = await reserve({ name: "paper", tenant: "default", gpus: 1, pool, until_us: nowUs + DAY_US });
  const later = { from_us: nowUs + 2 * DAY_US, until_us: nowUs + 3 * DAY_US };
  await reserve({ name: "bios", nodes: [paper.nodes[0].name], reason: "new firmware", evict: true, ...later });

  const { page, open, audit } = await signIn();
  await open("#/cluster", ".cluster-reservations tbody tr");
  const [first, second] = await page.locator(".cluster-reservations tbody tr").allTextContents();
  assert.match(first, /paper.*tenant default.*active/);
  assert.match(second, /bios.*new firmware.*maintenance.*scheduled/);
  assert.equal(await page.locator(".cell.reserved").count(), 1);
  await audit("cluster-reservations");

  await page.locator(".cluster-reservations .tag").first().click();
  await page.waitForSelector("text=/Reservation bios.*for maintenance from/");
  await page.waitForSelector("td:has-text('reserved')");
  await audit("node-reservations");
});
