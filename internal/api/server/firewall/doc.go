// Package firewall serves the endpoints for firewall options, rules, security groups, aliases and IP sets.
package firewall
