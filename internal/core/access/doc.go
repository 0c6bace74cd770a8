// Package access implements authorization and authentication: users, groups, roles, pools and access control lists in
// the format of Proxmox VE's user.cfg, and passwords, tickets, tokens and second factors.
//
// It is pure: callers supply random numbers, the time and file contents, and it logs nothing. The table of which
// request needs which privilege is in the API server.
//
// Invariant: whatever is not granted is denied. [Config.Privileges] gives the same result as Proxmox VE for the same
// file.
//
// Start reading with [Parse] and [Config.Privileges]; DESIGN.md describes the design.
package access
