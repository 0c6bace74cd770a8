package fence

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ha/fence/ceph"
	"sauh.dev/sauh/internal/ha/fence/ipmi"
	"sauh.dev/sauh/internal/ha/fence/redfish"
)

// Node describes the node to be fenced.
type Node struct {
	Name string
	// UUID is the node's system UUID (sys.SystemUUID), or "" if unknown.
	UUID string
	// Addresses are all of the node's IP addresses, for the Ceph blocklist.
	Addresses []string
	// Guests are the guests that the node owns, with their disks.
	Guests []fence.Guest
	// RBD lists the RBD storages in storage.cfg that guests can use.
	RBD []string
}

// Env holds the dependencies that the agent provides to fence methods.
type Env struct {
	// Secret reads a configuration file such as "priv/fence/n2".
	Secret func(path string) (string, error)
	// LastTest returns the latest fence test of the named method, or the zero value.
	LastTest func(method string) fence.TestResult
	// Members returns the current IP addresses of all nodes. It may be nil.
	Members func() []string
	// Run runs a program, like sys.Output.
	Run func(ctx context.Context, argv ...string) ([]byte, error)
	// Now reads CLOCK_BOOTTIME, and Wall the wall clock.
	Now  func() time.Duration
	Wall func() time.Time
	// Profile is the HA profile of the cluster.
	Profile lease.Params
}

// Build creates a node's Set from ha/fence.cfg without contacting any device. A method that cannot be created, for
// example because its password is missing, is still included and returns that error when used. The Set holds the node's
// current guests and addresses, so rebuild it whenever a node becomes suspect.
func Build(cfg []pveconf.FenceMethod, n Node, env Env) *Set {
	var methods []Method
	for _, c := range cfg {
		if !c.For(n.Name) {
			continue
		}
		m, err := buildMethod(c, n, env)
		if err != nil {
			m.Fencer = brokenFencer{err}
		}
		methods = append(methods, m)
	}
	var guests []model.VMID
	for _, g := range n.Guests {
		guests = append(guests, g.VMID)
	}
	return NewSet(n.Name, guests, env.Now, methods...)
}

func buildMethod(c pveconf.FenceMethod, n Node, env Env) (Method, error) {
	m := Method{
		Name: c.Name(), Node: n.Name, Kind: fence.Power, UUID: n.UUID, MinOffTime: c.VerifyGap,
		Order: c.Order, Delay: c.Delay, QueryTimeout: c.AskTimeout, Timeout: c.Timeout,
	}
	switch c.UUID {
	case "":
	case "any":
		m.UUID, m.AnyUUID = "", true
	default:
		m.UUID = c.UUID
	}
	if env.LastTest != nil {
		m.LastTest = env.LastTest(m.Name)
	}
	text, err := c.Text()
	if err != nil {
		return m, err
	}
	// The digest includes the UUID, so replacing a node's machine invalidates its fence test.
	m.Digest = fence.Digest(fmt.Appendf(text, "%s %s", n.Name, m.UUID))
	if c.Type == pveconf.FenceCeph {
		m.Kind = fence.Storage
		if !slices.ContainsFunc(c.Storages, func(s string) bool { return slices.Contains(n.RBD, s) }) {
			m.UnusableReason = NoRBD(c.Storages)
		}
		b := ceph.New(ceph.Config{
			Node: n.Name, Addresses: n.Addresses, Guests: n.Guests, Storages: c.Storages, Conf: c.Conf,
			User:    c.CephUser,
			Members: env.Members, Run: env.Run, Now: env.Now, Wall: env.Wall, Profile: env.Profile,
		})
		m.Fencer, m.Release = b, b.Release
		return m, nil
	}
	password, err := env.Secret(c.PasswordFile)
	if err != nil {
		return m, fmt.Errorf("read the password of %s: %w", m.Name, err)
	}
	bmc, err := NewPowerSwitch(c, strings.TrimRight(password, "\r\n"), env.Now)
	if err != nil {
		return m, err
	}
	m.Fencer = Power(bmc, m.Method)
	return m, nil
}

// PowerSwitch is a BMC that can also power its machine on.
type PowerSwitch interface {
	BMC
	PowerOn(ctx context.Context, identify func(uuid string) error) error
}

// NewPowerSwitch returns the client for the BMC of a fence method. now is the clock of its readings.
func NewPowerSwitch(c pveconf.FenceMethod, password string, now func() time.Duration) (PowerSwitch, error) {
	switch c.Type {
	case pveconf.FenceIPMI:
		return ipmi.New(ipmi.Config{
			Address: c.Address, User: c.User, Password: password, Cipher: c.Cipher, Now: now,
		}), nil
	case pveconf.FenceRedfish:
		return redfish.New(redfish.Config{
			Address: c.Address, User: c.User, Password: password, Fingerprint: c.Fingerprint,
			System: c.System, Session: c.Session, LegacyTLS: c.LegacyTLS, Now: now,
		}), nil
	}
	return nil, fmt.Errorf("%s: this version has no driver for this fence method", c.Name())
}

// NoRBD returns the reason why a Ceph method without a usable RBD storage has no effect.
func NoRBD(storages []string) string {
	return fmt.Sprintf("it has no effect because none of its storages (%s) is an rbd storage that guests can use",
		strings.Join(storages, ", "))
}

// brokenFencer is a Fencer that could not be created. Every call returns err.
type brokenFencer struct{ err error }

func (b brokenFencer) Query(context.Context) (fence.Evidence, error) { return fence.Evidence{}, b.err }

func (b brokenFencer) Fence(context.Context) (fence.Evidence, error) { return fence.Evidence{}, b.err }
func (b brokenFencer) Test(context.Context) error                    { return b.err }
