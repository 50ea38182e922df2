// The tutorial's shop: it sells lamps, ships them with two workers, finds orders by city, and forgets a customer.
// Run it while a node is up: npx tsx shop.mts http://127.0.0.1:7400 [LAMPS]

import { type Change, Client } from "starling-client";

const CUSTOMERS = [["ada", "Oslo"], ["bob", "Oslo"], ["cy", "Rome"], ["di", "Lima"]];
const lamps = Number(process.argv[3] ?? 40);

const client = new Client(process.argv[2], { strictIds: true });
const products = await client.createKeyspace("shop-products", { conditionalOnly: true });
const orders = await client.createKeyspace("shop-orders", { conditionalOnly: true });

async function sell(number: number, [customer, city]: string[]): Promise<void> {
  await products.update("lamp", { add: { stock: -1 }, min: { stock: 0 } });
  await orders.append(`${customer}/${number}`, [{ product: "lamp", city }], { ifAbsent: true });
}

async function ship(order: Change): Promise<void> {
  if (order.action !== "put") return;
  // After a crash an event may come again. Under the same id, it still counts once.
  await products.update(order.json<{ product: string }>().product, { add: { shipped: 1 }, requestId: order.id });
}

async function ordersIn(city: string): Promise<string[]> {
  const keys = [];
  for await (const order of orders.query("by-city", city)) keys.push(order.key);
  return keys;
}

await orders.createIndex("by-city", "city");
await products.update("lamp", { add: { stock: lamps } });
const workers = [orders.group("shop-shipping"), orders.group("shop-shipping")];
const shipping = Promise.all(workers.map((worker) => worker.run(ship)));
for (let number = 0; number < lamps; number++) await sell(number, CUSTOMERS[number % CUSTOMERS.length]);
await orders.waitForGroup("shop-shipping", { timeout: 120_000 });
for (const worker of workers) worker.stop();
await shipping;

for await (const product of products.scan()) console.log(product.text);
console.log(`${(await ordersIn("Oslo")).length} orders in Oslo`);
await orders.erasePrefix("ada/");
console.log(`${(await ordersIn("Oslo")).length} without Ada's`);
for (const { name } of [products, orders]) await client.dropKeyspace(name);
