// Package identitymodel checks the rules in docs/internals/identity.md by exploring every state of
// two small models. It consists of tests only. Each rule is also switched off once, to show that
// the model finds the failure which the rule prevents.
package identitymodel
