package answer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/installer"
)

// linkTimeout covers a switch port that runs the spanning tree protocol, which blocks for 30 s.
const linkTimeout = 45 * time.Second

// ErrInstalled means that the machine already has a complete installation.
var ErrInstalled = errors.New("Sauh is already installed")

// Plan finds the file's devices on the machine, and gets the join key. It writes to no disk. With reinstall, which a
// person chooses in the boot menu, it accepts a machine that is already installed, and a disk that holds data.
func (a *File) Plan(ctx context.Context, m installer.Machine, reinstall bool) (*installer.Plan, error) {
	p := a.plan
	if err := a.findDisk(ctx, m, &p, reinstall); err != nil {
		return nil, err
	}
	if err := a.findNICs(ctx, m, &p); err != nil {
		return nil, err
	}
	f := &fields{}
	f.check("network.cidr", m.CheckUnused(ctx, p.Mgmt))
	if p.Cluster.NIC != "" {
		f.check("cluster.cidr", p.SetClusterAddress(p.Cluster.Address.String())) // it may overlap the subnet from DHCP
		f.check("cluster.cidr", m.CheckUnused(ctx, p.Cluster))
	}
	a.loadHook(ctx, m, &p, f)
	switch {
	case f.err != nil:
	case p.JoinKey != "":
		f.check("cluster.join-key", p.SetJoinKey(p.JoinKey))
	case a.join.Host != "":
		f.check("cluster.join", a.fetchKey(ctx, m, &p))
	}
	return &p, f.err
}

func (a *File) findDisk(ctx context.Context, m installer.Machine, p *installer.Plan, reinstall bool) error {
	disks, err := m.Disks(ctx)
	if err != nil {
		return err
	}
	var names []string
	for _, d := range disks {
		if d.Installed() && !reinstall {
			return fmt.Errorf("%w on %s; remove the ISO and restart the machine, or choose \"Reinstall\" in the "+
				"boot menu",
				ErrInstalled, d.Path())
		}
		names = append(names, d.Name)
	}
	field, name := "disk-setup.disk-list", a.disk
	if name == "" {
		field = a.disks.field
		if name, err = a.disks.selectOne(ctx, m, "block", names); err != nil {
			return err
		}
	}
	at := slices.Index(names, name)
	if at < 0 {
		return fmt.Errorf("%s: %q is not among this machine's disks %v", field, name, names)
	}
	p.Disk = disks[at]
	if err := p.Disk.Check(disks); err != nil {
		return fmt.Errorf("%s: %w", field, err)
	}
	// If a node's system disk fails, the next boot may reach the ISO, and a disk with guests' data may then have the
	// failed disk's name.
	if contents := p.Disk.Contents(); contents != "" && !a.overwrite && !reinstall {
		return fmt.Errorf("%s: %s holds data (%s); to erase it, set disk-setup.overwrite = true, "+
			"or choose \"Reinstall\" in the boot menu", field, p.Disk, contents)
	}
	return nil
}

func (a *File) findNICs(ctx context.Context, m installer.Machine, p *installer.Plan) error {
	nics, err := m.NICs(ctx)
	if err != nil {
		return err
	}
	var names []string
	for _, nic := range nics {
		names = append(names, nic.Name)
	}
	if !a.clusterNIC.empty() {
		if p.Cluster.NIC, err = a.clusterNIC.selectOne(ctx, m, "net", names); err != nil {
			return err
		}
	}
	if !a.mgmtNIC.empty() {
		if p.Mgmt.NIC, err = a.mgmtNIC.selectOne(ctx, m, "net", names); err != nil {
			return err
		}
		if p.Mgmt.NIC == p.Cluster.NIC {
			return fmt.Errorf("cluster.filter: %s is the NIC of the management network; use another one", p.Mgmt.NIC)
		}
		names = []string{p.Mgmt.NIC}
	}
	if !a.dhcp {
		return nil
	}
	return a.useLease(ctx, m, p, slices.DeleteFunc(names, func(name string) bool { return name == p.Cluster.NIC }))
}

// useLease requests DHCP leases on the NICs, and makes one of them the static configuration: the only lease, or else
// the only one with a gateway.
func (a *File) useLease(ctx context.Context, m installer.Machine, p *installer.Plan, nics []string) error {
	ctx, cancel := context.WithTimeout(ctx, linkTimeout)
	defer cancel()
	leases := make([]installer.Lease, len(nics))
	var wg sync.WaitGroup
	for i, nic := range nics {
		wg.Go(func() { leases[i], _ = m.DHCP(ctx, nic) }) // a NIC without a server is normal
	}
	wg.Wait()
	var leased, routed []string
	for i, l := range leases {
		if l.Address.IsValid() {
			leased = append(leased, nics[i])
		}
		if l.Gateway != "" {
			routed = append(routed, nics[i])
		}
	}
	if len(routed) > 0 {
		leased = routed
	}
	if len(leased) == 0 {
		return fmt.Errorf(`network.source: no DHCP server responded on %v; check the cable, or use "from-answer"`, nics)
	} else if len(leased) > 1 {
		return fmt.Errorf("network.filter: is needed to choose between the leases of %s", strings.Join(leased, " and "))
	}
	p.Mgmt.NIC = leased[0]
	l, f := leases[slices.Index(nics, p.Mgmt.NIC)], &fields{}
	f.check("network.source: the DHCP lease",
		cmp.Or(p.SetAddress(l.Address.String()), p.SetGateway(l.Gateway), p.SetDNS(l.DNS)))
	if a.nameFromDHCP {
		name := l.HostName
		if domain := cmp.Or(l.Domain, p.Domain); name != "" && domain != "" && !strings.Contains(name, ".") {
			name += "." + domain
		}
		f.check("global.fqdn.source: the DHCP lease", p.SetHostName(name))
	}
	return f.err
}

func (a *File) fetchKey(ctx context.Context, m installer.Machine, p *installer.Plan) error {
	if err := m.Connect(ctx, p); err != nil {
		return err
	}
	// Only the connection is retried; a wrong password would count against root's login limit.
	for deadline := time.Now().Add(linkTimeout); ctx.Err() == nil &&
		time.Now().Before(deadline); time.Sleep(time.Second) {
		if _, err := m.Fingerprint(ctx, a.join.Host); err == nil {
			break
		}
	}
	return m.Join(ctx, p, a.join)
}
