package setup

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/ifupdown"
	"sauh.dev/sauh/internal/host/lvmfilter"
)

func (p *planner) checkUnits(ctx context.Context) error {
	if !p.exists("/run/systemd/system") {
		return errors.New(
			"this machine does not run systemd, which a node needs; to try Sauh here, run 'sauh lab demo'",
		)
	}
	if !p.succeeds(ctx, "systemctl", "cat", "sauh-guard", "sauh-agent", "sauh-drain") {
		return errors.New("the systemd units of Sauh are not installed; install the package, or run 'make install'")
	}
	return nil
}

// enable plans to enable and start those of the units that need it.
func (p *planner) enable(ctx context.Context, units ...string) {
	units = slices.DeleteFunc(units, func(u string) bool {
		return p.succeeds(ctx, "systemctl", "is-enabled", u) && p.succeeds(ctx, "systemctl", "is-active", u)
	})
	if len(units) > 0 {
		p.run(append([]string{"systemctl", "enable", "--now"}, units...)...)
	}
}

func (p *planner) clock(ctx context.Context) error {
	switch {
	case len(p.NTP) > 0 && !p.exists("/etc/chrony/sources.d"):
		return model.Invalidf("ntp", "/etc/chrony/sources.d does not exist; install chrony, or configure the servers "+
			"in your time daemon and omit this flag")
	case !p.exists("/usr/sbin/chronyd"):
		p.warn("chrony is not installed; make sure that another service synchronizes the clock")
		return nil
	}
	unit := "chrony"
	if !p.exists("/etc/chrony") { // not Debian's layout
		unit = "chronyd"
	}
	if len(p.NTP) > 0 {
		text := "# Written by `sauh init`.\nserver " + strings.Join(p.NTP, " iburst\nserver ") + " iburst\n"
		changed, err := p.write("/etc/chrony/sources.d/sauh.sources", text)
		if err != nil {
			return err
		}
		if changed {
			p.run("systemctl", "try-restart", unit)
		}
	}
	p.enable(ctx, unit)
	return nil
}

// lvm plans the filter that hides guests' disks from the host's LVM. It does nothing without LVM: a file in /etc/lvm
// would make a later installation of lvm2 stop with a question.
func (p *planner) lvm(context.Context) error {
	s, err := lvmfilter.Read(p.Root)
	switch {
	case err != nil || !s.Installed || s.Hidden:
	case s.File != "":
		p.warn("LVM can activate volume groups inside guests' disks; add %s at the start of global_filter in %s",
			lvmfilter.Rules, s.File)
	default:
		_, err = p.edit(lvmfilter.LocalFile, func(old string) string { return old + lvmfilter.Section })
	}
	return err
}

// storage plans the directory of the storage "local". `sauh cluster create` defines the storage itself, because the
// store (the cluster's etcd) does not exist before that.
func (p *planner) storage(context.Context) error {
	if p.LocalStorage == None {
		return nil
	}
	info, err := os.Stat(p.path(p.LocalStorage))
	switch {
	case errors.Is(err, os.ErrNotExist):
		p.Steps = append(p.Steps, Step{
			Summary: "create " + p.LocalStorage + " for the storage 'local'",
			do:      func(context.Context) error { return os.MkdirAll(p.path(p.LocalStorage), 0o755) },
		})
	case err != nil || !info.IsDir():
		return model.Invalidf("local-storage", "%s is not a directory; use another path, or none", p.LocalStorage)
	}
	return nil
}

// agentConfig plans agent.json, the configuration of the agent (the per-node daemon). It keeps the keys that `sauh
// init` does not set.
func (p *planner) agentConfig(context.Context) error {
	var c map[string]any
	if _, err := p.readConfig(&c); err != nil {
		return err
	}
	if c == nil {
		c = map[string]any{}
	}
	mgmt, cluster := p.addresses()
	want := map[string]any{"node": p.Node, "mgmt": mgmt.String(), "cluster": cluster.String(), "bridge": p.Bridge}
	if want["local_storage"] = p.LocalStorage; p.LocalStorage == None {
		want["local_storage"] = nil
	}
	for key, value := range want {
		p.configChanged = p.configChanged || c[key] != value
		if c[key] = value; value == nil {
			delete(c, key)
		}
	}
	if !p.configChanged {
		return nil
	}
	text, err := json.MarshalIndent(c, "", "  ")
	if err == nil {
		_, err = p.write(nodeconfig.DefaultPaths().Config, string(text)+"\n")
	}
	return err
}

func (p *planner) services(ctx context.Context) error {
	reload, _ := p.Run(ctx, "systemctl", "show", "--value", "--property=NeedDaemonReload", "sauh-guard")
	if p.unitsChanged || strings.TrimSpace(string(reload)) == "yes" {
		p.run("systemctl", "daemon-reload")
	}
	if (ifupdown.System{Root: p.Root}).Manager() == ifupdown.Ifupdown2 &&
		!p.succeeds(ctx, "systemctl", "is-enabled", "networking") {
		p.run("systemctl", "enable", "networking")
	}
	switch {
	case !p.configChanged || !p.succeeds(ctx, "systemctl", "is-active", "sauh-agent"):
	case p.Member:
		p.warn("the agent reads its new configuration when it restarts")
	default:
		p.run("systemctl", "restart", "sauh-agent")
	}
	p.enable(ctx, "sauh-guard", "sauh-agent", "sauh-drain")
	return nil
}
