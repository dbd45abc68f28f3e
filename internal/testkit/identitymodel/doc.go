// Package identitymodel checks the rules in internal/server/cluster/DESIGN.md by exploring every
// state of three small models. The package contains only tests. Each rule is also disabled in turn,
// to show that the model finds the failure that the rule prevents.
package identitymodel
