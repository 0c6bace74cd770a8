package osimage

import (
	"context"
	_ "embed" // the recipe's script
	"fmt"
	"os"

	"sauh.dev/sauh/internal/host/sys"
)

// TemplateExtension is the file name extension of a container template.
const TemplateExtension = ".tar.zst"

//go:embed template.sh
var templateScript string

// DebianTemplate is [Debian] for a container template with systemd and an SSH server.
func DebianTemplate(ctx context.Context, o Options) (string, error) {
	return recipe{
		// Unlike systemd-networkd, ifupdown needs no mount namespace, which AppArmor denies without nesting.
		packages: []string{
			"systemd-sysv", "dbus", "ifupdown", "isc-dhcp-client", "openssh-server", "ca-certificates", "iproute2",
			"iputils-ping", "netbase", "procps", "less", "nano",
		},
		script: templateScript, extension: TemplateExtension, programs: [][2]string{{"zstd", "zstd"}},
		pack: func(ctx context.Context, root, _, out string) error {
			_, err := sys.Output(ctx, "tar", "--create", "--zstd", "--format=pax", "--numeric-owner", "--sort=name",
				"--xattrs", "--xattrs-include=*", "--force-local", "--file", out, "--directory", root, ".")
			return err
		},
	}.build(ctx, o)
}

// CopyTemplate copies a template out of the cache.
func CopyTemplate(ctx context.Context, template, out string) error {
	if _, err := sys.Output(ctx, "cp", "--no-target-directory", "--", template, out); err != nil {
		_ = os.Remove(out) // a partial copy
		return fmt.Errorf("write %s: %w", out, err)
	}
	return nil
}
