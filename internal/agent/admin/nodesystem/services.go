package nodesystem

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/guard"
)

const agentService = "sauh-agent"

// service is an entry of the fixed list.
type service struct {
	name, description string
	command           string // the start of its command line, to find it without systemd
	// refused lists the actions that are never allowed, and reason says why and what to do instead.
	refused []string
	reason  string
}

func knownServices() []service {
	stop, interrupt := []string{"stop"}, []string{"stop", "restart"}
	return []service{
		{agentService, "Sauh agent", "sauh agent", stop, "the node would stop answering requests and be fenced; " +
			"drain it with 'sauh node drain', then run 'systemctl stop sauh-agent' on the node"},
		{"sauh-guard", "Sauh fencing guard", "sauh guard", interrupt, "the node would lose its lease and its " +
			"watchdog could reset it; use 'sauh node reboot' instead"},
		{"sauh-drain", "Sauh graceful node shutdown", "", stop, "the next reboot would kill the guests instead of " +
			"shutting them down; to empty the node, use 'sauh node drain'"},
		{"chrony", "NTP client and server", "chronyd", nil, ""},
		{"systemd-timesyncd", "Network time synchronization", "systemd-timesyncd", nil, ""},
		{"sshd", "SSH server", "sshd", nil, ""},
		{
			"systemd-journald", "Journal service", "systemd-journald", stop,
			"log messages would be lost; restart it instead",
		},
		{"zfs-fuse", "ZFS in user space", "zfs-fuse", interrupt, "guests on ZFS would lose their disks; drain the " +
			"node with 'sauh node drain', then use systemctl on the node"},
	}
}

// unitOf maps Proxmox VE's name for a service to Debian's.
func unitOf(name string) string {
	if name == "sshd" {
		return "ssh"
	}
	return name
}

// Services implements api.SystemServices.
func (s *System) Services(ctx context.Context) ([]api.Service, error) {
	if !s.hasSystemd() {
		return s.runningServices(), nil
	}
	known := knownServices()
	argv := []string{
		"systemctl", "show", "--property=Description,LoadState,ActiveState,SubState,UnitFileState,CanReload",
	}
	for _, k := range known {
		argv = append(argv, unitOf(k.name)+".service")
	}
	text, err := s.query(ctx, argv...)
	if err != nil {
		return nil, fmt.Errorf("list services: %w", err)
	}
	units := paragraphs(text, "=")
	if len(units) != len(known) {
		return nil, fmt.Errorf("list services: systemctl described %d units instead of %d", len(units), len(known))
	}
	var out []api.Service
	for i, k := range known {
		out = append(out, k.state(units[i]))
	}
	return out, nil
}

func (k service) state(unit map[string]string) api.Service {
	out := api.Service{
		Name: k.name, Description: unit["description"], State: unit["substate"], ActiveState: unit["activestate"],
		UnitState: unit["unitfilestate"], Actions: []string{},
	}
	switch {
	case unit["loadstate"] == "not-found":
		out.Description, out.UnitState = k.description, "not-found"
	case unit["loadstate"] == "masked":
	case out.ActiveState == "inactive" || out.ActiveState == "failed":
		out.Actions = []string{"start"}
	case unit["canreload"] == "yes":
		out.Actions = []string{"reload", "restart", "stop"}
	default:
		out.Actions = []string{"restart", "stop"}
	}
	out.Actions = slices.DeleteFunc(out.Actions, func(a string) bool { return slices.Contains(k.refused, a) })
	return out
}

// runningServices lists the services that have a process. It lists the guard (the node's self-fencing daemon) even if
// that is not running.
func (s *System) runningServices() []api.Service {
	files, _ := filepath.Glob(s.path("proc/[0-9]*/cmdline")) // the pattern is valid
	var commands []string
	for _, file := range files {
		text, _ := os.ReadFile(file) // the process may have exited
		program, args, _ := strings.Cut(strings.ReplaceAll(string(text), "\x00", " "), " ")
		commands = append(commands, strings.TrimSuffix(filepath.Base(program), ":")+" "+args)
	}
	var out []api.Service
	for _, k := range knownServices() {
		row := api.Service{
			Name: k.name, Description: k.description, State: "dead", ActiveState: "inactive", UnitState: "unknown",
			Actions: []string{},
		}
		runs := k.name == agentService || // this process
			k.command != "" && slices.ContainsFunc(commands, func(c string) bool {
				return strings.HasPrefix(c, k.command+" ")
			})
		if runs {
			row.State, row.ActiveState = "running", "active"
		}
		if runs || k.name == "sauh-guard" {
			out = append(out, row)
		}
	}
	return out
}

// controlTimeout exceeds systemd's default timeouts for stopping and then starting a unit, 90 s each.
const controlTimeout = 4 * time.Minute

// ControlService implements api.SystemServices.
func (s *System) ControlService(ctx context.Context, name, action string) (string, error) {
	if err := s.checkAction(ctx, name, action); err != nil {
		return "", err
	}
	return s.Tasks.Start(ctx, "srv"+action, name, func(ctx context.Context, t *task.Task) error {
		argv := []string{"systemctl", action, unitOf(name) + ".service"}
		if name == agentService {
			// The agent cannot wait for its own restart, which also cancels this task.
			argv, ctx = append(argv, "--no-block"), context.WithoutCancel(ctx)
		}
		ctx, cancel := context.WithTimeout(ctx, controlTimeout)
		defer cancel()
		t.Logf("%s", strings.Join(argv, " "))
		_, err := s.Run(ctx, argv...)
		return err
	})
}

func (s *System) checkAction(ctx context.Context, name, action string) error {
	known := knownServices()
	i := slices.IndexFunc(known, func(k service) bool { return k.name == name })
	refuse := func(format string, args ...any) error {
		return model.Errorf(model.ErrInvalid, "cannot %s %s on node %s: %s",
			action, name, s.Node, fmt.Sprintf(format, args...))
	}
	switch {
	case i < 0:
		return model.Invalidf("service", "unknown service %q; list them with 'sauh node services %s'", name, s.Node)
	case slices.Contains(known[i].refused, action):
		return refuse("%s", known[i].reason)
	case !s.hasSystemd():
		return refuse("the node does not run systemd; manage the service in a shell on the node")
	}
	list, err := s.Services(ctx)
	switch {
	case err != nil:
		return err
	case list[i].UnitState == "not-found":
		return refuse("the service is not installed; install its package first")
	case action == "reload" && !slices.Contains(list[i].Actions, action):
		return refuse("the service is not running or cannot reload; start or restart it instead")
	case name != agentService || action != "restart":
		return nil
	}
	if _, err := nodeconfig.LoadConfig(s.Paths.Config); err != nil {
		return refuse("it would not start again; fix this first: %v", err)
	}
	switch n, err := s.HAGuests(ctx); {
	case err != nil:
		return refuse("the guard is not responding (%v); start sauh-guard first", err)
	case n > 0:
		return refuse("a slow restart would freeze its HA-managed guests and get the node fenced; "+
			"run 'sauh ha maintenance on %s' and wait for them to leave", s.Node)
	}
	return nil
}

func (s *System) countProtectedGuests(ctx context.Context) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	st, err := guard.New(s.Paths.GuardSocket()).Status(ctx)
	return len(st.Groups), err
}

// paragraphs parses blocks of "key<sep>value" lines that empty lines separate. Keys become lower case, an indented line
// continues the value before it, and comments are skipped.
func paragraphs(text, sep string) []map[string]string {
	var out []map[string]string
	key := ""
	for line := range strings.Lines(text) {
		switch trimmed := strings.TrimSpace(line); {
		case trimmed == "":
			key = ""
		case line[0] == '#':
		case key != "" && (line[0] == ' ' || line[0] == '\t'):
			out[len(out)-1][key] += "\n" + trimmed
		default:
			if key == "" {
				out = append(out, map[string]string{})
			}
			name, value, _ := strings.Cut(trimmed, sep)
			key = strings.ToLower(name)
			out[len(out)-1][key] = strings.TrimSpace(value)
		}
	}
	return out
}
