package migration

import (
	"cmp"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/vm/qemu"
)

// levelOverrides is the level from which a node overrides the disk settings that trigger defects in QEMU.
const levelOverrides = ha.LevelNFSMigration

// specFor returns the Spec from which a target starts QEMU. An older release would use the configured settings, and
// thereby expose a protected guest again, so it gets the overridden ones. installed is this node's QEMU version.
func specFor(to model.Node, s qemu.Spec, installed string, logf func(string, ...any)) qemu.Spec {
	if to.Level >= levelOverrides {
		return s
	}
	s = s.ForQEMU(cmp.Or(s.QEMU, qemubug.Parse(installed)))
	for _, line := range s.Overrides() {
		logf("%s; %s runs Sauh 0.1.0, so this lasts until the VM restarts", line, to.Name)
	}
	return s.Overridden()
}

// streamFor returns the stream that a process of QEMU version v sends in place of s, and a warning if the request asks
// for what that leaves out.
func streamFor(s migrate.Stream, r api.MigrateRequest, v qemubug.Version) (_ migrate.Stream, warning string) {
	safe := s.ForQEMU(v)
	if safe != s && (r.Channels != 0 || r.Compression == "zstd") {
		warning = "WARN: using one connection without compression, because QEMU 10.0 and 10.1 can crash when an " +
			"encrypted migration with several connections fails; on a private network, use --migration-type insecure"
	}
	return safe, warning
}
