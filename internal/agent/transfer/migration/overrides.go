package migration

import (
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/qemubug"
)

// withoutRelay returns the stream that a process of QEMU version v encrypts itself in place of s, and a warning if that
// drops an option of the request.
func withoutRelay(s migrate.Stream, r api.MigrateRequest, v qemubug.Version) (_ migrate.Stream, warning string) {
	s.Relay = false
	safe := s.ForQEMU(v)
	if safe != s && (r.Channels != 0 || r.Compression == "zstd") {
		warning = "WARN: using one connection without compression, because node " + r.Target + " has an older " +
			"release of Sauh; upgrade it, or on a private network, use --migration-type insecure"
	}
	return safe, warning
}
