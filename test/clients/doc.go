// Package clients has what others wrote for Proxmox VE speak to Sauh: the tests of two client libraries, which this module pins, and tests of our own
// with them where theirs do not reach. It knows nothing of Sauh but the address 127.0.0.1:8006, and shares no dependency with it.
//
// `make test-full AREA=clients` runs all of it in a lab; docs/how-to/clients.md says what passes. Start reading with clients_test.go in test/lab.
package clients

import (
	_ "github.com/Telmate/proxmox-api-go/test/api" // for `go test -c`, with all that it needs
	_ "github.com/Telmate/proxmox-api-go/test/cli" // likewise
	_ "github.com/luthermonson/go-proxmox"
)
