package lab

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"uuid"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ha/fence/fencetest/bmc"
)

// BMCUser is the user name of every BMC in a lab. The password is in BMCStatus.
const BMCUser = "sauh"

// BMCPasswordFile is the prefix of the password files that FenceConfig refers to in the cluster's configuration.
const BMCPasswordFile = "priv/fence/lab"

const bmcPort = "443"

// BMCAddress is the address of the i-th node's BMC in the management network, counted from 1.
func BMCAddress(i int) string { return fmt.Sprintf("10.10.1.%d", 64+i) }

// BMCFault is a fault injected into a node's BMC; see package bmc.
type BMCFault = bmc.Fault

// BMCStatus describes a node's BMC.
type BMCStatus struct {
	Address     string   `json:"address"`        // Redfish, over HTTPS
	IPMI        string   `json:"ipmi,omitempty"` // host:port; "" if the lab was started without ipmi_sim
	Fault       BMCFault `json:"fault"`
	UUID        string   `json:"uuid"`        // the machine's system UUID
	Fingerprint string   `json:"fingerprint"` // SHA-256 of its certificate
	Password    string   `json:"password"`
}

// controller is a node's BMC. It runs in the supervisor (the lab's main process), has its own address, and serves
// Redfish and IPMI.
type controller struct {
	node    *node
	redfish *bmc.Redfish // holds the injected fault for both protocols
	server  *http.Server
	address string
	identity

	ipmi *ipmiSim // nil if the program is not installed

	mu sync.Mutex // serializes changes to the address and to ipmi
}

// identity is the part of a BMC that persists with the lab's data.
type identity struct {
	Password    string `json:"password"`
	UUID        string `json:"uuid"`
	Certificate []byte `json:"certificate"`
	Key         []byte `json:"key"`
	Fingerprint string `json:"fingerprint"`
}

func bmcPath(dir string) string { return filepath.Join(dir, "bmc") }

// newController creates a node's BMC. It reuses the saved identity if the lab's data was kept.
func newController(n *node) (*controller, error) {
	c := &controller{node: n, address: BMCAddress(n.index)}
	path := filepath.Join(bmcPath(n.supervisor.config.Dir), n.name+".json")
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &c.identity)
	} else if errors.Is(err, fs.ErrNotExist) {
		if c.identity, err = newIdentity(c.address); err == nil {
			err = writeJSON(path, c.identity)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("create BMC of %s: %w", n.name, err)
	}
	c.redfish = &bmc.Redfish{User: BMCUser, Password: c.Password, Machine: bmcMachine{n}}
	if c.ipmi, err = newIPMISim(n, c.address, c.Password); err != nil {
		return nil, fmt.Errorf("create IPMI simulator of %s: %w", n.name, err)
	}
	return c, nil
}

func newIdentity(address string) (identity, error) {
	cert, fingerprint, err := bmc.Certificate("bmc", net.ParseIP(address))
	if err != nil {
		return identity{}, err
	}
	key, err := x509.MarshalPKCS8PrivateKey(cert.PrivateKey)
	if err != nil {
		return identity{}, err
	}
	var password [8]byte
	_, _ = rand.Read(password[:]) // never fails
	return identity{
		Password: hex.EncodeToString(password[:]), UUID: uuid.New().String(),
		Certificate: cert.Certificate[0], Key: key, Fingerprint: fingerprint,
	}, nil
}

// serve starts the BMC, which runs until ctx is done. other is the node that it controls instead under the fault
// "wrong".
func (c *controller) serve(ctx context.Context, other *node) error {
	c.redfish.Other = bmcMachine{other}
	if err := c.reconcile(); err != nil {
		return err
	}
	key, err := x509.ParsePKCS8PrivateKey(c.Key)
	if err != nil {
		return fmt.Errorf("serve BMC of %s: %w", c.node.name, err)
	}
	var lc net.ListenConfig
	l, err := lc.Listen(ctx, "tcp4", net.JoinHostPort(c.address, bmcPort))
	if err != nil {
		return fmt.Errorf("serve BMC of %s: %w", c.node.name, err)
	}
	c.server = bmc.Serve(c.redfish, tls.Certificate{Certificate: [][]byte{c.Certificate}, PrivateKey: key})
	c.node.supervisor.background.Go(func() { _ = c.server.ServeTLS(l, "", "") })
	context.AfterFunc(ctx, func() { _ = c.server.Close() })
	return nil
}

// reconcile adds the BMC's address and starts its ipmi_sim. If the BMC has no power, it removes both, so that not even
// ARP gets a reply.
func (c *controller) reconcile() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	unpowered := c.redfish.Unpowered()
	if !unpowered {
		if err := c.setAddress(true); err != nil {
			return err
		}
		return c.ipmi.run(c.redfish.UUID(), c.redfish.Fault() == bmc.Hang)
	}
	return errors.Join(c.ipmi.kill(), c.setAddress(false))
}

// setAddress adds or removes the BMC's address. It is idempotent.
func (c *controller) setAddress(present bool) error {
	link, err := netlink.LinkByName(string(Mgmt))
	if err != nil {
		return fmt.Errorf("find switch %s: %w", Mgmt, err)
	}
	addr := &netlink.Addr{IPNet: &net.IPNet{IP: net.ParseIP(c.address).To4(), Mask: net.CIDRMask(32, 32)}}
	if !present {
		if err = netlink.AddrDel(link, addr); errors.Is(err, unix.EADDRNOTAVAIL) {
			err = nil
		}
	} else if err = netlink.AddrAdd(link, addr); errors.Is(err, unix.EEXIST) {
		err = nil
	}
	if err != nil {
		return fmt.Errorf("set BMC address of %s: %w", c.node.name, err)
	}
	return nil
}

func (c *controller) status() BMCStatus {
	st := BMCStatus{
		Address: c.address, Fault: c.redfish.Fault(), UUID: c.UUID, Fingerprint: c.Fingerprint, Password: c.Password,
	}
	if c.ipmi != nil {
		st.IPMI = c.ipmi.address
	}
	return st
}

// waitReady waits until the BMC responds, unless its fault prevents that.
func (c *controller) waitReady(ctx context.Context) error {
	if c.ipmi == nil || c.redfish.Unpowered() || c.redfish.Fault() == bmc.Hang {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, simTimeout)
	defer cancel()
	if err := bmc.PingRMCP(ctx, c.ipmi.address); err != nil {
		return fmt.Errorf("start IPMI simulator of %s (see %s): %w", c.node.name, logPath(c.node.supervisor.config.Dir),
			err)
	}
	return nil
}

// setBMC sets or clears the fault of a node's BMC, and waits until the BMC responds if it should.
func (n *node) setBMC(ctx context.Context, f BMCFault) error {
	f, err := bmc.ParseFault(string(f))
	if err != nil {
		return err
	}
	n.bmc.redfish.SetFault(f)
	n.supervisor.log.Printf("%s: BMC: %s", n.name, f)
	if err := n.bmc.reconcile(); err != nil {
		return err
	}
	return n.bmc.waitReady(ctx)
}

// bmcMachine lets a BMC control a node's power.
type bmcMachine struct{ n *node }

// On is true until no process of the node is left.
func (m bmcMachine) On() bool { return m.n.powered.Load() }

// PowerOff returns when no process of the node is left.
func (m bmcMachine) PowerOff(ctx context.Context) error {
	_, err := m.n.power(ctx, PowerOff)
	return err
}

// PowerOn returns when the node's units are started.
func (m bmcMachine) PowerOn(ctx context.Context) error {
	_, err := m.n.power(ctx, PowerOn)
	return err
}

// UUID is the node's system UUID.
func (m bmcMachine) UUID() string { return m.n.bmc.UUID }

// BMC injects a fault into a node's BMC; the fault "none" clears it. Faults persist across power cycles of the node.
func (r *Lab) BMC(ctx context.Context, node string, f BMCFault) error {
	_, err := r.call(ctx, request{Op: "bmc", Node: node, Fault: f})
	return err
}

// FenceConfig returns an ha/fence.cfg for all nodes of the lab, with methods of the given types (pveconf.FenceRedfish,
// pveconf.FenceIPMI), or of all available types if none is given. Each BMC has its own password file: BMCPasswordFile
// with the node's name appended. It returns model.ErrUnavailable if the lab has no BMC of a requested type.
func (r *Lab) FenceConfig(ctx context.Context, types ...string) (string, error) {
	st, err := r.Status(ctx)
	if err != nil {
		return "", err
	}
	return fenceConfig(st, types...)
}

func fenceConfig(st Status, types ...string) (string, error) {
	var methods []pveconf.FenceMethod
	for _, n := range st.Nodes {
		if n.BMC == nil {
			return "", model.Errorf(model.ErrUnavailable,
				"lab %q has no BMCs: it was started by a different version of sauh", st.Name)
		}
		chosen := types
		if len(chosen) == 0 {
			chosen = n.BMC.types()
		}
		for _, typ := range chosen {
			m, err := n.BMC.method(n.Node, typ)
			if err != nil {
				return "", err
			}
			methods = append(methods, m)
		}
	}
	text, err := pveconf.PrintFence(methods)
	return verifyGapComment + string(text), err
}

// verifyGapComment is the header of the generated file.
const verifyGapComment = "# verify-gap is short because a lab BMC reports off only after all processes of its node " +
	"have exited.\n# Only the `early` fault (1 s) misreports for longer. Do not use this value for a BMC that you " +
	"have not measured.\n"

// types returns the fence method types that the BMC supports.
func (b *BMCStatus) types() []string {
	if b.IPMI == "" {
		return []string{pveconf.FenceRedfish}
	}
	return []string{pveconf.FenceRedfish, pveconf.FenceIPMI}
}

func (b *BMCStatus) method(node, typ string) (pveconf.FenceMethod, error) {
	m := pveconf.NewFenceMethod(typ, node+"-bmc")
	switch typ {
	case pveconf.FenceRedfish:
		m.Address, m.Fingerprint = net.JoinHostPort(b.Address, bmcPort), b.Fingerprint
	case pveconf.FenceIPMI:
		if b.IPMI == "" {
			return m, model.Errorf(model.ErrUnavailable,
				"the lab was started without ipmi_sim: run `apt install openipmi` and recreate the lab")
		}
		m.ID, m.Address = node+"-ipmi", b.IPMI
	default:
		return m, model.Invalidf("type", "unsupported BMC protocol %q: use redfish or ipmi", typ)
	}
	m.Nodes, m.User, m.UUID = []string{node}, BMCUser, b.UUID
	m.PasswordFile = BMCPasswordFile + "-" + node
	m.VerifyGap = fence.TestedOffTime // see verifyGapComment; with this gap, core/ha accepts a single response
	return m, nil
}

// systemUUID is the sysfs file with the system UUID of a machine that has DMI.
const systemUUID = "/sys/class/dmi/id/product_uuid"

// writeUUID writes the file that is bind-mounted over systemUUID in the node.
func writeUUID(n *node) error {
	return os.WriteFile(filepath.Join(n.runDir(), "product_uuid"), []byte(n.bmc.UUID+"\n"), 0o400)
}
