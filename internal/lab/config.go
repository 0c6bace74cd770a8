package lab

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// Limits and defaults of a lab. Commands and paths call the lab "room"; that name is released and stays.
const (
	DefaultName  = "room"
	DefaultNodes = 3
	// MaxNodes leaves the addresses above .200 in both networks to guests and the supervisor.
	MaxNodes = 32
	// StateRoot is the default parent of a lab's directory.
	StateRoot = "/var/lib/sauh-lab"
	// SupervisorAddress is the address of the supervisor (the lab's main process) in the management network. Test
	// clients connect to nodes and guests from it.
	SupervisorAddress = "10.10.1.254"
	// SupervisorName selects the lab's own namespaces in place of a node name.
	SupervisorName = "room"
)

// Config describes the lab to create. The zero value of each field selects its default.
type Config struct {
	// Name distinguishes labs on one host: lower-case letters, digits and '-', at most 20 characters.
	Name string `json:"name"`
	// Dir is the lab's data directory, StateRoot/Name by default.
	Dir string `json:"dir"`
	// Nodes is the number of nodes. They are named n1, n2, ….
	Nodes int `json:"nodes"`
	// Disks is how many spare disks each node has: /dev/disk1, /dev/disk2, ….
	Disks int `json:"disks,omitempty"`
	// Binary is the sauh that nodes run; it is copied into Dir. Default: the running program.
	Binary string `json:"binary"`
	// Units are what each node runs; nil means DefaultUnits.
	Units []Unit `json:"units"`
}

// Unit is a service that a node's init runs, as systemd would.
type Unit struct {
	Name string `json:"name"`
	// Argv is the command; the first word is looked up in the node's PATH.
	Argv []string `json:"argv"`
	// Restart starts the unit again 1 s after its main process ended, whatever its status.
	Restart bool `json:"restart"`
	// KeepChildren is systemd's KillMode=process: the unit's other processes outlive its main process. Otherwise they
	// are killed, as with KillMode=control-group.
	KeepChildren bool `json:"keep_rest,omitempty"`
}

// DefaultUnits returns the units of an installed node: the guard (the self-fencing daemon) and the agent (the per-node
// daemon). The guard is never restarted: its watchdog resets the machine instead. The guard's child process holds the
// watchdog open, and killing it would feed the watchdog once more.
func DefaultUnits() []Unit {
	return []Unit{
		{Name: "sauh-guard", Argv: []string{"sauh", "guard"}, KeepChildren: true},
		{Name: "sauh-agent", Argv: []string{"sauh", "agent"}, Restart: true},
	}
}

// ParseUnit reads "name=command line"; words are separated by blanks. A name
// that ends in '!' is not restarted.
func ParseUnit(s string) (Unit, error) {
	name, line, ok := strings.Cut(s, "=")
	name, once := strings.CutSuffix(name, "!")
	argv := strings.Fields(line)
	if !ok || !unitName.MatchString(name) || len(argv) == 0 {
		return Unit{}, model.Invalidf("unit", "%q is not a valid unit: use name=command", s)
	}
	return Unit{Name: name, Argv: argv, Restart: !once}, nil
}

// Network names one of a lab's two switches.
type Network string

// The networks: management and guests; cluster and storage; both.
const (
	Mgmt        Network = "mgmt"
	Cluster     Network = "cluster"
	AllNetworks Network = "all"
)

// ParseNetwork reads the name of a network.
func ParseNetwork(s string) (Network, error) {
	if n := Network(s); n == Mgmt || n == Cluster || n == AllNetworks {
		return n, nil
	}
	return "", model.Invalidf("link", "unknown link %q: use mgmt, cluster or all", s)
}

func (n Network) each() []Network {
	if n == AllNetworks || n == "" {
		return []Network{Mgmt, Cluster}
	}
	return []Network{n}
}

// NodeName is the name of the i-th node, counted from 1.
func NodeName(i int) string { return fmt.Sprintf("n%d", i) }

// MgmtAddress is the i-th node's address in the management network, counted from 1. Both networks are /24.
func MgmtAddress(i int) string { return fmt.Sprintf("10.10.1.%d", i) }

// ClusterAddress is the i-th node's address in the cluster network.
func ClusterAddress(i int) string { return fmt.Sprintf("10.10.2.%d", i) }

var (
	labName  = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,18}[a-z0-9])?$`)
	unitName = regexp.MustCompile(`^[a-z0-9][a-z0-9-]{0,40}$`)
)

// validateName rejects names that are unsuitable for a directory or a cgroup.
func validateName(name string) error {
	if !labName.MatchString(name) {
		return model.Invalidf("name",
			"%q is not a valid lab name: use lower-case letters, digits and '-', at most 20 characters", name)
	}
	return nil
}

// withDefaults fills in the defaults and runs the checks that do not depend on the host.
func (c Config) withDefaults() (Config, error) {
	if c.Name == "" {
		c.Name = DefaultName
	}
	if err := validateName(c.Name); err != nil {
		return c, err
	}
	if c.Dir == "" {
		c.Dir = filepath.Join(StateRoot, c.Name)
	}
	var err error
	if c.Dir, err = filepath.Abs(c.Dir); err != nil {
		return c, err
	}
	// A unix socket address holds at most 107 bytes.
	if len(controlPath(c.Dir)) > 107 {
		return c, model.Invalidf("dir", "%s is too long for a socket path: use a shorter directory", c.Dir)
	}
	if c.Nodes == 0 {
		c.Nodes = DefaultNodes
	}
	if c.Nodes < 1 || c.Nodes > MaxNodes {
		return c, model.Invalidf("nodes", "%d is out of range: a lab has 1 to %d nodes", c.Nodes, MaxNodes)
	}
	if c.Disks < 0 || c.Disks > MaxDisks {
		return c, model.Invalidf("disks", "%d is out of range: a node has 0 to %d spare disks", c.Disks, MaxDisks)
	}
	if c.Binary == "" {
		if c.Binary, err = os.Executable(); err != nil {
			return c, fmt.Errorf("find the current executable: %w", err)
		}
	}
	if c.Units == nil {
		c.Units = DefaultUnits()
	}
	return c, validateUnits(c.Units)
}

func validateUnits(units []Unit) error {
	var names []string
	for _, u := range units {
		if !unitName.MatchString(u.Name) || len(u.Argv) == 0 {
			return model.Invalidf("unit",
				"unit %q requires a command and a name that consists of lower-case letters, digits and '-'", u.Name)
		}
		if slices.Contains(names, u.Name) {
			return model.Invalidf("unit", "%q is specified twice", u.Name)
		}
		names = append(names, u.Name)
	}
	return nil
}

// Paths of a lab's files.

func controlPath(dir string) string   { return filepath.Join(dir, "control.sock") }
func configPath(dir string) string    { return filepath.Join(dir, "room.json") }
func logPath(dir string) string       { return filepath.Join(dir, "room.log") }
func binaryPath(dir string) string    { return filepath.Join(dir, "sauh") }
func nasPath(dir string) string       { return filepath.Join(dir, "nas") }
func nodesPath(dir string) string     { return filepath.Join(dir, "nodes") }
func setupPath(dir string) string     { return filepath.Join(dir, "setup") }
func runPath(dir string) string       { return filepath.Join(dir, "run") }
func cgroupName(name string) string   { return "sauh-lab-" + name }
func locationPath(name string) string { return filepath.Join("/run/sauh-lab", name+".json") }

func (c Config) runsAgents() bool {
	return slices.ContainsFunc(c.Units, func(u Unit) bool { return u.Name == "sauh-agent" })
}
