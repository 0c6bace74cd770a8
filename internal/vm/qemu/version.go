package qemu

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/qemubug"
)

var (
	versionText = regexp.MustCompile(`version (\d+\.\d+\.\d+)`)
	aliasOf     = regexp.MustCompile(`\(alias of (\S+)\)`)
	pveSuffix   = regexp.MustCompile(`\+pve\d+(\.pxe)?$`)
)

// QEMUVersion returns the version of this node's QEMU, "10.0.13". Without QEMU
// the error satisfies errors.Is(err, model.ErrUnavailable).
func QEMUVersion(ctx context.Context) (string, error) { //nolint:revive // qemu.Version would read as this package's
	return programVersion(ctx, Binary)
}

// RequireSupported returns the version of one of QEMU's programs, before it is started on a guest's disks. If that
// version is not supported, the error satisfies errors.Is(err, model.ErrUnavailable).
func RequireSupported(ctx context.Context, program string) (qemubug.Version, error) {
	text, err := programVersion(ctx, program)
	if err != nil {
		return qemubug.Version{}, err
	}
	return qemubug.Parse(text), CheckVersion(text)
}

// CheckVersion is RequireSupported for a result of QEMUVersion.
func CheckVersion(version string) error {
	if err := qemubug.Parse(version).Check(); err != nil {
		return model.Errorf(model.ErrUnavailable, "%v", err)
	}
	return nil
}

func programVersion(ctx context.Context, program string) (string, error) {
	out, err := programOutput(ctx, program, "--version")
	if err != nil {
		return "", err
	}
	m := versionText.FindSubmatch(out)
	if m == nil {
		return "", model.Errorf(model.ErrUnavailable, "cannot parse the output of %s --version: %.80q", program, out)
	}
	return string(m[1]), nil
}

// outputCache holds the results of qemuOutput, keyed by the executable's path, mtime and size, and the arguments.
var outputCache sync.Map //nolint:gochecknoglobals // all callers share the node's executables

// qemuOutput runs QEMU and returns its output, which is cached per executable. Each run costs 0.1 s of CPU time,
// typically just when a migrating guest needs it.
func qemuOutput(ctx context.Context, args ...string) ([]byte, error) {
	return programOutput(ctx, Binary, args...)
}

func programOutput(ctx context.Context, name string, args ...string) ([]byte, error) {
	path, err := exec.LookPath(name)
	if err != nil {
		return nil, notInstalled()
	}
	program, err := os.Stat(path)
	if err != nil {
		return nil, fmt.Errorf("inspect QEMU binary: %w", err)
	}
	key := fmt.Sprint(path, program.ModTime().UnixNano(), program.Size(), args)
	if known, ok := outputCache.Load(key); ok {
		return known.([]byte), nil
	}
	cmd := exec.CommandContext(ctx, path, args...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, model.Errorf(model.ErrUnavailable, "%s %s: %v %s", name, strings.Join(args, " "), err,
			bytes.TrimSpace(stderr.Bytes()))
	}
	outputCache.Store(key, out)
	return out, nil
}

func notInstalled() error {
	return model.Errorf(model.ErrUnavailable, "%s is not installed on this node: install qemu-system-x86", Binary)
}

// ResolveMachine returns the versioned machine type for name on this node: "pc" is "pc-i440fx-10.0" on QEMU 10.0. It
// fails for a version that this QEMU lacks, so a migration target can check the source's type. Proxmox VE's suffixes
// ("+pve1", and ".pxe" for the boot ROMs of very old guests) are dropped.
func ResolveMachine(ctx context.Context, name string) (string, error) {
	out, err := qemuOutput(ctx, "-machine", "help")
	if err != nil {
		return "", err
	}
	return resolveMachine(string(out), name)
}

func resolveMachine(help, name string) (string, error) {
	want := strings.TrimSuffix(pveSuffix.ReplaceAllString(name, ""), ".pxe")
	for line := range strings.Lines(help) {
		if fields := strings.Fields(line); len(fields) == 0 || fields[0] != want {
			continue
		}
		if m := aliasOf.FindStringSubmatch(line); m != nil {
			return m[1], nil
		}
		return want, nil
	}
	return "", model.Invalidf("machine",
		"this node's QEMU does not support machine type %q: use pc, q35, or a version listed by `%s -machine help`",
		name, Binary)
}

// CheckCPUModel returns an error if this node's QEMU does not list the CPU model. If QEMU cannot be run, it accepts any
// name.
func CheckCPUModel(ctx context.Context, c pveconf.CPU) error {
	if c.Type == BaselineCPU {
		return nil
	}
	out, err := qemuOutput(ctx, "-cpu", "help")
	if err != nil || c.Type == "" {
		return nil //nolint:nilerr // the start reports an unknown model
	}
	name, _, _ := strings.Cut(expandCPU(c.Type), ",")
	if !listsCPUModel(string(out), name) {
		return model.Invalidf("cpu", "this node's QEMU does not support CPU model %q: use %s, sauh, host, max, "+
			"or a model listed by `%s -cpu help`", c.Type, defaultCPU, Binary)
	}
	return nil
}

// listsCPUModel looks a model up in the first of the two lists that QEMU prints; newer versions print no architecture
// before it.
func listsCPUModel(help, name string) bool {
	models, _, _ := strings.Cut(help, "Recognized CPUID flags")
	for line := range strings.Lines(models) {
		fields := strings.Fields(strings.TrimPrefix(strings.TrimSpace(line), "x86 "))
		if len(fields) > 0 && fields[0] == name {
			return true
		}
	}
	return false
}
