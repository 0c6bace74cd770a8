package migration

import (
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/qemubug"
)

// streamFor returns the stream that a process of QEMU version v sends in place of s, and a warning if that drops an
// option of the request.
func streamFor(s migrate.Stream, r api.MigrateRequest, v qemubug.Version) (_ migrate.Stream, warning string) {
	safe := s.ForQEMU(v)
	if safe != s && (r.Channels != 0 || r.Compression == "zstd") {
		warning = "WARN: using one connection without compression, because QEMU 10.0 and 10.1 can crash when an " +
			"encrypted migration with several connections fails; on a private network, use --migration-type insecure"
	}
	return safe, warning
}
