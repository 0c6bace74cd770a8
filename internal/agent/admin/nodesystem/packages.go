package nodesystem

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
)

// Versions implements api.SystemPackages.
func (s *System) Versions(context.Context) ([]api.Package, error) {
	text, err := os.ReadFile(s.path("var/lib/dpkg/status"))
	if err != nil {
		return nil, fmt.Errorf("read the package database: %w", err)
	}
	relevant := regexp.MustCompile(`^(linux-image-.*|qemu-(system-x86|utils|block-extra)|ovmf|swtpm|chrony|nftables|` +
		`bridge-utils|lvm2|nfs-common|zfsutils-linux|zfs-fuse|ceph-(common|mon|mgr|osd)|openssh-server|systemd)$`)
	states := map[string]string{
		"installed": "Installed", "triggers-pending": "Installed", "triggers-awaited": "Installed",
		"unpacked": "UnPacked", "half-configured": "HalfConfigured", "half-installed": "HalfInstalled",
	}
	var out []api.Package
	for _, f := range paragraphs(string(text), ":") {
		state := states[f["status"][strings.LastIndex(f["status"], " ")+1:]]
		if state == "" || !relevant.MatchString(f["package"]) {
			continue
		}
		p := api.Package{
			Package: f["package"], Version: f["version"], OldVersion: f["version"], Arch: f["architecture"],
			Origin: cmp.Or(f["origin"], "unknown"), CurrentState: state,
		}
		out = append(out, withDetails(p, f))
	}
	slices.SortFunc(out, byName)
	return out, nil
}

func byName(a, b api.Package) int { return cmp.Compare(a.Package, b.Package) }

func withDetails(p api.Package, fields map[string]string) api.Package {
	p.Title, p.Description, _ = strings.Cut(cmp.Or(fields["description"], fields["description-en"]), "\n")
	p.Section, p.Priority = fields["section"], fields["priority"]
	return p
}

// updateCache keeps the list of updates, which takes APT seconds to compute, until its inputs change.
type updateCache struct {
	mu    sync.Mutex
	stamp string
	list  []api.Package
}

// Updates implements api.SystemPackages.
func (s *System) Updates(ctx context.Context) ([]api.Package, error) {
	c := &s.updates
	c.mu.Lock()
	defer c.mu.Unlock()
	var stamp strings.Builder
	stamp.WriteString("modified")
	for name := range strings.FieldsSeq(
		"var/lib/dpkg/status var/lib/apt/lists etc/apt etc/apt/preferences.d etc/apt/sources.list.d",
	) {
		if info, err := os.Stat(s.path(name)); err == nil {
			stamp.WriteString(fmt.Sprint(" ", info.ModTime().UnixNano()))
		}
	}
	if stamp.String() != c.stamp {
		// The result is cached even if the client stops waiting.
		list, err := s.simulateUpgrade(context.WithoutCancel(ctx))
		if err != nil {
			return nil, fmt.Errorf("list updates: %w", err)
		}
		c.stamp, c.list = stamp.String(), list
	}
	return slices.Clone(c.list), nil
}

func (s *System) simulateUpgrade(ctx context.Context) ([]api.Package, error) {
	text, err := s.query(ctx, "env", "LC_ALL=C", "apt-get", "--simulate", "dist-upgrade")
	if err != nil {
		return nil, err
	}
	// Inst NAME [INSTALLED] (AVAILABLE ORIGIN:RELEASE/SUITE, ... [ARCH])
	inst := regexp.MustCompile(`(?m)^Inst (\S+) (?:\[(\S+)\] )?\((\S+) ([^:,\[\n]*)[^\[\n]*\[(\S+)\]\)`)
	var out []api.Package
	argv := []string{"env", "LC_ALL=C", "apt-cache", "show", "--no-all-versions"}
	for _, m := range inst.FindAllStringSubmatch(text, -1) {
		out = append(out, api.Package{
			Package: m[1], OldVersion: m[2], Version: m[3], Origin: strings.TrimSpace(m[4]), Arch: m[5],
		})
		argv = append(argv, m[1])
	}
	if len(out) == 0 {
		return nil, nil
	}
	if text, err = s.query(ctx, argv...); err != nil {
		return nil, err
	}
	details := map[string]map[string]string{}
	for _, f := range paragraphs(text, ":") {
		details[f["package"]] = f
	}
	for i, p := range out {
		name, _, _ := strings.Cut(p.Package, ":") // without a foreign architecture
		out[i] = withDetails(p, details[name])
	}
	slices.SortFunc(out, byName)
	return out, nil
}

// refreshTimeout allows for several mirrors that each reach APT's own timeout.
const refreshTimeout = 10 * time.Minute

// RefreshPackages implements api.SystemPackages.
func (s *System) RefreshPackages(ctx context.Context, announce bool) (string, error) {
	return s.Tasks.Start(ctx, "aptupdate", "", func(ctx context.Context, t *task.Task) error {
		ctx, cancel := context.WithTimeout(ctx, refreshTimeout)
		defer cancel()
		// Without --error-on, APT reports success when no mirror is reachable.
		out, err := s.Run(ctx, "apt-get", "--quiet", "--error-on=any", "update")
		for line := range strings.Lines(string(out)) {
			t.Logf("%s", strings.TrimSpace(line))
		}
		if err != nil || !announce {
			return err
		}
		return s.announceUpdates(ctx, t)
	})
}
