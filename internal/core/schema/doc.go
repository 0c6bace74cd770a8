// Package schema describes the methods of Proxmox VE's API: their paths, parameter constraints and permission checks.
//
// It contains none of the schema's prose, and nothing about how Sauh handles a request. The data is in methods.txt.gz
// (view it with `zcat`), which `go generate` writes. Invariant: validation errors use Proxmox VE's wording, because
// clients match it. Property strings, and formats that [Param.Check] does not know, are left to the code that uses the
// value. Start reading with [Load].
//
//go:generate go test -count=1 -run TestEmbeddedSchemaMatchesSource . -update
package schema
