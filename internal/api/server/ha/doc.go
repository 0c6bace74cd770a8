// Package ha serves the high availability endpoints: resources, rules, status, maintenance, fencing and failover.
package ha
