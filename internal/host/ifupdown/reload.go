package ifupdown

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec" //nolint:depguard // this is the driver of ifupdown2, which sys.Output cannot run: see run
	"runtime"
	"slices"
	"strings"
	"syscall"

	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/host/network"
)

// Check runs ifupdown2's syntax check on c and changes nothing. That check fails on any warning, so Check ignores false
// warnings, and those that the current interfaces file already causes.
func (s System) Check(ctx context.Context, c *netconf.Config) error {
	messages, err := s.run(ctx, "ifup", c.String(), "--all", "--syntax-check")
	if !errors.As(err, new(*exec.ExitError)) || len(messages) == 0 {
		return failure(err, messages)
	}
	if messages = slices.DeleteFunc(messages, isFalseWarning); len(messages) == 0 {
		return nil
	}
	if current, readErr := s.Read(); readErr == nil {
		// if this fails, no warning counts as known
		old, _ := s.run(ctx, "ifup", current.String(), "--all", "--syntax-check")
		known := func(m string) bool { return strings.HasPrefix(m, "warning: ") && slices.Contains(old, m) }
		if messages = slices.DeleteFunc(messages, known); len(messages) == 0 {
			return nil
		}
	}
	if strings.Contains(strings.Join(messages, " "), "Only one object with attribute") {
		messages = append(messages, "use one VLAN-aware bridge, or set multiple_vlan_aware_bridge_support=1 in "+
			"/etc/network/ifupdown2/ifupdown2.conf")
	}
	return failure(err, messages)
}

// isFalseWarning recognizes warnings about lines that are in fact necessary: a reload resets a bridge without an MTU to
// 1500, and does not create one without bridge-ports.
func isFalseWarning(message string) bool {
	return strings.Contains(message, "bridge inherits mtu from its ports") ||
		strings.Contains(message, `bridge-ports: invalid value "none"`)
}

// Reload changes the kernel's interfaces from one configuration to another, and keeps the taps of guests attached. It
// returns ifupdown2's warnings. When ctx ends, ifupdown2 and its children are killed.
//
// It neither reads nor writes the interfaces file, so a configuration can be tested before the next boot depends on it.
// That rules out ifreload, which takes no other file; "ifup -a" is the second half of what ifreload does.
func (s System) Reload(ctx context.Context, from, to *netconf.Config, h netconf.Host) ([]string, error) {
	var warnings []string
	removal := netconf.Removals(from, to)
	if len(removal.Stop) > 0 {
		args := append([]string{"--use-current-config", "--"}, removal.Stop...)
		if messages, err := s.run(ctx, "ifdown", from.ForReload(h), args...); err != nil {
			warnings = append(warnings, failure(err, messages).Error())
		}
	}
	if err := network.Remove(removal.Links, removal.Addresses, removal.Gateways); err != nil {
		warnings = append(warnings, err.Error())
	}
	messages, err := s.run(ctx, "ifup", to.ForReload(h), "--all")
	if err != nil {
		return warnings, failure(err, messages)
	}
	return append(warnings, messages...), nil
}

// Host returns the kernel's interfaces and the taps on its bridges.
func Host(ctx context.Context) (netconf.Host, error) {
	list, err := network.Interfaces(ctx)
	if err != nil {
		return netconf.Host{}, err
	}
	h := netconf.Host{Links: map[string]string{}}
	for _, i := range list {
		h.Links[i.Name] = i.Kind
	}
	h.Guests, err = network.Taps()
	return h, err
}

func failure(err error, messages []string) error {
	switch {
	case err == nil:
		return nil
	case len(messages) == 0:
		return fmt.Errorf("ifupdown2: %w", err)
	}
	return fmt.Errorf("ifupdown2: %w: %s", err, strings.Join(messages, "; "))
}

func (s System) run(ctx context.Context, name, text string, args ...string) ([]string, error) {
	program := s.program(name)
	if program == "" || s.program("ifreload") == "" {
		return nil, None.CheckSupported()
	}
	// ifupdown2 needs this directory for its lock. It is in memory, so a full disk does not prevent a rollback.
	dir := s.path("/run/network")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	// Debian 13's iproute2 no longer has this directory, and ifupdown2 fails if it cannot write its table names there.
	if err := os.MkdirAll(s.path("/etc/iproute2/rt_tables.d"), 0o755); err != nil {
		return nil, err
	}
	input, err := os.CreateTemp(dir, "sauh-interfaces-")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.Remove(input.Name()) }()
	_, err = input.WriteString(text)
	if err := errors.Join(err, input.Close()); err != nil {
		return nil, err
	}
	// A file and not a pipe, which a DHCP client would inherit and keep open.
	output, err := os.CreateTemp(dir, "sauh-output-")
	if err != nil {
		return nil, err
	}
	_ = os.Remove(output.Name())
	defer func() { _ = output.Close() }()

	cmd := exec.CommandContext(ctx, program, append([]string{"--interfaces", input.Name()}, args...)...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = s.path("/etc/network"), output, output
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	runtime.LockOSThread() // Pdeathsig refers to the thread
	defer runtime.UnlockOSThread()
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	if err = cmd.Run(); err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	const maxOutput = 16 << 10
	printed, _ := io.ReadAll(io.NewSectionReader(output, 0, maxOutput))
	lines := strings.ReplaceAll(string(printed), input.Name(), "interfaces")
	return slices.DeleteFunc(strings.Split(lines, "\n"), noise), err
}

// noise reports whether a line of output is empty, recommends an optional package, or reports a default.
func noise(line string) bool {
	return line == "" || strings.Contains(line, "'python-mako'") || strings.Contains(line, "brctl: missing") ||
		strings.Contains(line, "bond-min-links is set to '0'")
}
