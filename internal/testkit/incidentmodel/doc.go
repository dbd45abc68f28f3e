// Package incidentmodel holds exhaustive models of the inbox rules of feature level 4: crash
// counts, stops, entity leases, corrected retries and several bodies under one key. The first
// variant of each model is the rule as built, and must hold. Each other variant shows what a
// different rule breaks, or a documented limit. Idempotency windows, clock skew and lost responses
// are not modelled.
package incidentmodel
