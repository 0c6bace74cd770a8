package lxcct

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/ct/rootfs"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/storage"
)

// specOf translates a configuration. The mounts have no images yet.
func specOf(id model.VMID, conf *pveconf.Guest, runDir string) (s lxc.Spec, err error) {
	if unsupported := pveconf.Unsupported(conf); len(unsupported) > 0 {
		return s, model.Errorf(model.ErrInvalid, "container %s has options that Sauh does not support; remove them: %s",
			id, strings.Join(unsupported, ", "))
	}
	c := conf.Container()
	s = lxc.Spec{
		VMID: id, RunDir: runDir, Hostname: hostname(id, c), Arch: c.Arch, Limits: limitsOf(conf), Features: c.Features,
		Devices: c.Devices, TTYs: c.TTYs, Console: c.Console, Env: c.Env, Debug: c.Debug,
	}
	if s.Entrypoint, err = splitCommand(c.Entrypoint); err != nil {
		return s, err
	}
	for _, p := range c.Raw {
		if p.Key != "lxc.idmap" {
			s.Raw = append(s.Raw, p)
		}
	}
	if s.IDMap, err = idMapOf(c); err != nil {
		return s, err
	}
	for _, m := range c.Mounts {
		mount := lxc.Mount{
			Key: m.Key, Volume: m.Volume, Path: m.Path, ReadOnly: m.ReadOnly,
			Options: append([]string(nil), m.Options...),
			// pveconf.Unmet warns of the cases in which these options have no effect.
			IDs: m.IDs, KeepAttrs: m.KeepAttrs && !m.ReadOnly,
			Quota: m.Quota && !m.ReadOnly && !m.Bind() && s.IDMap == nil,
		}
		if !m.Bind() {
			if err := checkWritable(m); err != nil && !conf.Template() { // a template never mounts its volumes
				return s, err
			}
			mount.Image.Path = m.Volume
		}
		s.Mounts = append(s.Mounts, mount)
	}
	for _, n := range c.NICs {
		nic, err := nicOf(id, n)
		if err != nil {
			return s, err
		}
		s.NICs = append(s.NICs, nic)
	}
	return s, s.Validate()
}

func idMapOf(c pveconf.Container) (ids lxc.IDMap, err error) {
	for _, p := range c.Raw {
		if p.Key == "lxc.idmap" {
			r, err := lxc.ParseIDRange(p.Value)
			if err != nil {
				return nil, err
			}
			ids = append(ids, r)
		}
	}
	if c.Unprivileged && ids == nil {
		return lxc.DefaultIDMap(), nil
	}
	return ids, nil
}

// checkWritable refuses write access to a volume that other guests depend on.
func checkWritable(m pveconf.Mount) error {
	switch {
	case m.ReadOnly:
		return nil
	case storage.IsBase(m.Volume):
		return model.Invalidf(m.Key,
			"%s is a base volume for linked clones and must not be written to; use a clone of the template", m.Volume)
	case storage.IsMedia(m.Volume):
		return model.Invalidf(m.Key, "%s is a shared file, not a container volume", m.Volume)
	}
	return nil
}

func hostname(id model.VMID, c pveconf.Container) string { return cmp.Or(c.Hostname, "CT"+id.String()) }

func limitsOf(conf *pveconf.Guest) lxc.Limits {
	c := conf.Container()
	return lxc.Limits{
		MemoryMiB: conf.MemoryMiB(), SwapMiB: c.SwapMiB, Cores: c.Cores, CPULimit: conf.CPULimit(),
		CPUUnits: conf.CPUUnits(),
	}
}

// splitCommand splits at spaces, except in an argument that begins with a quote. It returns nil for the default init.
func splitCommand(line string) ([]string, error) {
	var args []string
	for rest := strings.TrimSpace(line); rest != ""; rest = strings.TrimLeft(rest, " \t") {
		var arg string
		if quote := rest[:1]; quote == `"` || quote == "'" {
			var closed bool
			if arg, rest, closed = strings.Cut(rest[1:], quote); !closed {
				return nil, model.Invalidf("entrypoint", "the closing %s is missing", quote)
			}
		} else if end := strings.IndexAny(rest, " \t"); end >= 0 {
			arg, rest = rest[:end], rest[end:]
		} else {
			arg, rest = rest, ""
		}
		args = append(args, arg)
	}
	if len(args) == 1 && args[0] == "/sbin/init" {
		return nil, nil
	}
	return args, nil
}

func nicOf(id model.VMID, n pveconf.ContainerNIC) (lxc.NIC, error) {
	_, index, _ := pveconf.SplitIndex(n.Key)
	host := netconf.VethName(id, index)
	nic := lxc.NIC{
		Key: n.Key, Host: host, Peer: network.PeerName(host), Name: n.Name, MAC: n.MAC,
		Setup: fmt.Sprintf("%d %s %s %s %s %t", vethOf(lxc.NIC{}, n).Port.MTU, n.IP, n.Gateway, n.IP6, n.Gateway6,
			n.HostManaged),
	}
	for _, family := range [][2]string{{n.IP, n.Gateway}, {n.IP6, n.Gateway6}} {
		if address, err := netip.ParsePrefix(family[0]); err == nil {
			nic.Static.Addresses = append(nic.Static.Addresses, address)
			if gateway, err := netip.ParseAddr(family[1]); err == nil {
				nic.Static.Gateways = append(nic.Static.Gateways, gateway)
			}
		}
	}
	if n.HostManaged && (n.IP == "dhcp" || n.IP6 == "dhcp") {
		return nic, model.Invalidf(n.Key, "host-managed=1 does not support DHCP; use a static address, such as "+
			"ip=192.0.2.10/24")
	}
	return nic, nil
}

func vethOf(nic lxc.NIC, n pveconf.ContainerNIC) network.Veth {
	port := network.Tap{Name: nic.Host, Bridge: n.Bridge, MTU: n.MTU, Tag: n.Tag, BytesPerSecond: int64(n.Rate * 1e6)}
	if n.MTU == 0 && n.Bridge != "" {
		port.MTU = network.MTU(n.Bridge)
	}
	for _, r := range n.Trunks {
		port.Trunks = append(port.Trunks, network.Range(r))
	}
	return network.Veth{Port: port, Peer: nic.Peer, Down: n.LinkDown}
}

// resolveVolumes gives each volume its image on this node.
func resolveVolumes(ctx context.Context, s lxc.Spec, set storages.Set) error {
	for i, m := range s.Mounts {
		if m.Bind() {
			continue
		}
		image, err := set.Attach(ctx, m.Volume)
		if errors.Is(err, storage.ErrNotFound) {
			err = set.ExplainMissing(ctx, m.Volume, err)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", m.Key, err)
		}
		s.Mounts[i].Image = lxc.Image{Path: image.Path, Format: image.Format}
		// Late writes to a local storage can reach no other node, so fencing needs no daemon that it can freeze.
		s.Mounts[i].Direct = set.LocalReason([]pveconf.Disk{{Key: m.Key, Volume: m.Volume}}) != ""
		if image.Path == os.DevNull { // a dry run
			continue
		}
		if s.Mounts[i].Gauge, err = gaugeOf(ctx, m.Volume, set); err != nil {
			return fmt.Errorf("%s: %w", m.Key, err)
		}
	}
	return nil
}

// gaugeOf returns nil unless the volume's driver has views.
func gaugeOf(ctx context.Context, volume string, set storages.Set) (*storage.Gauge, error) {
	name, _ := state.VolumeStorage(volume)
	drv, _ := set.Driver(name) // the volume is attached, so it has one
	viewer, ok := drv.(storage.Viewer)
	if !ok {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, set.Timeout())
	defer cancel()
	gauge, err := viewer.Gauge(ctx, volume)
	if errors.Is(err, errors.ErrUnsupported) {
		return nil, nil
	}
	return &gauge, err
}

// prepare writes the settings into the root file system, and completes the Spec with what it finds there.
func prepare(root *os.File, s *lxc.Spec, c pveconf.Container, logf func(string, ...any)) error {
	system, err := rootfs.Detect(root)
	if err != nil {
		return err
	}
	if s.HaltSignal = system.HaltSignal; len(s.Entrypoint) > 0 {
		s.HaltSignal = "SIGTERM"
	}
	if system.Init == rootfs.Systemd && len(s.Entrypoint) == 0 && !c.Features.Nesting && lxc.HasAppArmor() {
		logf("WARN: without nesting, AppArmor keeps systemd from sandboxing services, and some of them fail, such as "+
			"systemd-logind; allow it with 'sauh ct set %s --features nesting=1'", s.VMID)
	}
	for i, n := range c.NICs {
		s.NICs[i].HostManaged = n.HostManaged || lacksNetworkService(system, *s, c)
		if s.NICs[i].HostManaged && (n.IP == "dhcp" || n.IP6 == "dhcp") {
			logf("WARN: %s gets no address by DHCP, because the container runs no network service", n.Key)
		}
	}
	settings := settingsOf(*s, c)
	settings.Logf = logf
	if s.Mounts[0].ReadOnly {
		logf("NOTE: the root file system is read-only, so its network, DNS and time zone settings are not updated")
		return nil
	}
	return rootfs.Configure(root, settings)
}

// lacksNetworkService reports whether a managed system cannot set its own addresses.
func lacksNetworkService(system rootfs.System, s lxc.Spec, c pveconf.Container) bool {
	return cmp.Or(c.OSType, system.OSType) != rootfs.Unmanaged && (system.Network == "" || len(s.Entrypoint) > 0)
}

func settingsOf(s lxc.Spec, c pveconf.Container) rootfs.Settings {
	settings := rootfs.Settings{
		OSType: c.OSType, Hostname: s.Hostname, Timezone: c.Timezone, Nameservers: c.Nameservers,
		SearchDomains: c.SearchDomains, TTYs: c.TTYs, Console: c.Console,
	}
	for _, n := range c.NICs {
		if !n.HostManaged {
			settings.NICs = append(settings.NICs, rootfs.NIC{
				Name: n.Name, IP: n.IP, Gateway: n.Gateway, IP6: n.IP6, Gateway6: n.Gateway6,
			})
		}
	}
	return settings
}
