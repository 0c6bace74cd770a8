// Package pveconf parses and prints Proxmox VE's configuration formats: guest files (<vmid>.conf), section files such
// as storage.cfg, and the property strings in both.
//
// It does not interpret a configuration for a node, and uses neither files nor the clock.
//
// Invariant: unchanged content is printed as it was read. For a guest file that holds byte for byte, including blank
// lines, comments, unknown keys and snapshots. Errors give the line number and the allowed values.
//
// The valid values of guest keys are defined in schema_gen.go, which is generated from Proxmox VE's API schema, and in
// schema_own.go and forms.go where that schema is incomplete. To regenerate schema_gen.go:
//
//	SAUH_PVE_SCHEMA=schema.jsonl go test ./internal/core/pveconf -run TheTable -update
//
// [Effects] lists the effect of each key in Sauh. Start reading with [ParseGuest] and [ParseProps].
package pveconf
