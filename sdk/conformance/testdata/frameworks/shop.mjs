// The side effects that the recipes import. The test's downstream server counts them.

import { ANONYMOUS } from "kvonce/express";

export async function effect(name, key = "") {
  await (await fetch(`${process.env.DOWNSTREAM}/${name}?pid=${process.pid}&key=${key}`)).text();
}

export async function charge(order, key) {
  await effect(order, key);
  return { charged: order };
}

export const userOf = (req) => Buffer.from(req.get("X-User") ?? ANONYMOUS, "latin1").toString();

export function authenticate(req, _res, next) {
  req.user = { id: userOf(req) };
  next();
}

export const limitRate = (_req, _res, next) => next();
