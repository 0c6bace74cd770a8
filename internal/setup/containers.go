package setup

import (
	"context"
	"os"
	"slices"
	"strings"
)

// subordinateIDs lets root map the users and groups of unprivileged containers.
const subordinateIDs = "root:100000:65536"

// containers plans what LXC needs. It comes last, because the node runs VMs without it.
func (p *planner) containers(ctx context.Context) error {
	for _, file := range []string{"/etc/subuid", "/etc/subgid"} {
		_, err := p.edit(file, func(old string) string {
			if slices.Contains(strings.Fields(old), subordinateIDs) {
				return old
			}
			if old != "" && !strings.HasSuffix(old, "\n") {
				old += "\n"
			}
			return old + subordinateIDs + "\n"
		})
		if err != nil {
			return err
		}
	}
	// Sauh's systemd drop-in keeps lxc-net from starting, but LXC may have been installed before Sauh. Stop the service
	// unless the machine has LXC containers of its own.
	if own, _ := os.ReadDir(p.path("/var/lib/lxc")); len(own) == 0 &&
		p.succeeds(ctx, "systemctl", "is-active", "lxc-net") {
		p.run("systemctl", "stop", "lxc-net")
	}
	if !p.exists("/dev/loop-control") || !p.exists("/dev/fuse") {
		p.runOptional("containers cannot start without the kernel modules loop and fuse", "modprobe", "-a", "loop",
			"fuse")
	}
	missing := p.missingContainerPackages()
	switch {
	case len(missing) == 0:
	case !p.exists("/usr/bin/apt-get"):
		p.warn("to run containers, install these packages: %s", strings.Join(missing, " "))
	default:
		install := "env DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-remove --no-install-recommends"
		p.runOptional("to run containers, run 'apt-get update' and then 'sauh init' again",
			append(strings.Fields(install), missing...)...)
	}
	return nil
}

func (m Machine) missingContainerPackages() (missing []string) {
	for _, need := range [][2]string{
		{"lxc", "lxc-start"},
		{"uidmap", "newuidmap"},
		{"apparmor", "apparmor_parser"},
		{"fuse3", "fusermount3"},
		{"e2fsprogs", "mke2fs"},
		{"xz-utils", "xz"},
		{"zstd", "zstd"},
	} {
		has := func(dir string) bool { return m.exists(dir + need[1]) }
		if !slices.ContainsFunc([]string{"/usr/bin/", "/usr/sbin/", "/bin/", "/sbin/"}, has) {
			missing = append(missing, need[0])
		}
	}
	return missing
}

// runOptional adds a step that runs a program. Its failure is only a warning, which ends with advice.
func (p *planner) runOptional(advice string, argv ...string) {
	p.Steps = append(p.Steps, Step{Summary: "run " + strings.Join(argv, " "), do: func(ctx context.Context) error {
		if _, err := p.Run(ctx, argv...); err != nil {
			p.warn("%v; %s", err, advice)
		}
		return nil
	}})
}
