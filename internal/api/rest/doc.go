// Package rest implements the HTTP conventions of the Proxmox VE API: authentication, routing, permission checks,
// parameter validation, forwarding to other nodes, errors, compression and the audit log. It defines no endpoints;
// the packages below server do. Start reading at [Server.ServeHTTP].
package rest
