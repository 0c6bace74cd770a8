// Package schema knows the methods of Proxmox VE's API: their paths, what each parameter must be, and which right they take.
//
// It has facts alone, none of the schema's prose, and says nothing of what Sauh does with a request. The facts are in methods.txt.gz
// (`zcat` shows them), which TestTheFactsAreThoseOfTheSchema writes. Invariant: a refusal has the words that Proxmox VE has for it, because clients
// look for them. Property strings, and formats that [Param.Check] does not know, are left to whoever uses the value. Start reading with [Load].
//
//go:generate go test -count=1 -run TestTheFactsAreThoseOfTheSchema . -update
package schema
