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
	out, err := askProgram(ctx, program, "--version")
	if err != nil {
		return "", err
	}
	m := versionText.FindSubmatch(out)
	if m == nil {
		return "", model.Errorf(model.ErrUnavailable, "cannot parse the output of %s --version: %.80q", program, out)
	}
	return string(m[1]), nil
}

// answers are what ask was told, by question: a string that names the very program and what it was asked.
var answers sync.Map //nolint:gochecknoglobals // the programs of a node are the same for all who ask

// ask runs QEMU for what it prints, once for each program: QEMU needs a tenth of a second of a processor to say anything, just when a guest
// that moves needs it.
func ask(ctx context.Context, args ...string) ([]byte, error) {
	return askProgram(ctx, Binary, args...)
}

func askProgram(ctx context.Context, name string, args ...string) ([]byte, error) {
	path, err := exec.LookPath(name)
	if err != nil {
		return nil, notInstalled()
	}
	program, err := os.Stat(path)
	if err != nil {
		return nil, fmt.Errorf("inspect QEMU binary: %w", err)
	}
	question := fmt.Sprint(path, program.ModTime().UnixNano(), program.Size(), args)
	if known, ok := answers.Load(question); ok {
		return known.([]byte), nil
	}
	cmd := exec.CommandContext(ctx, path, args...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, model.Errorf(model.ErrUnavailable, "%s %s: %v %s", name, strings.Join(args, " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	answers.Store(question, out)
	return out, nil
}

func notInstalled() error {
	return model.Errorf(model.ErrUnavailable, "%s is not installed on this node: install qemu-system-x86", Binary)
}

// ResolveMachine returns the versioned machine type that name means to this
// node's QEMU: "pc" is "pc-i440fx-10.0" on QEMU 10.0. A version that this QEMU does not
// have is refused, so the target of a migration can ask for the source's. Proxmox VE's own
// suffixes ("+pve1", and ".pxe" for the boot ROMs of very old guests) are dropped.
func ResolveMachine(ctx context.Context, name string) (string, error) {
	out, err := ask(ctx, "-machine", "help")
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
	return "", model.Invalidf("machine", "this node's QEMU does not support machine type %q: use pc, q35, or a version listed by `%s -machine help`", name, Binary)
}

// KnowsCPU refuses a CPU model that this node's QEMU does not list. Where it cannot be asked, any name is taken.
func KnowsCPU(ctx context.Context, c pveconf.CPU) error {
	if c.Type == BaselineCPU {
		return nil
	}
	out, err := ask(ctx, "-cpu", "help")
	if err != nil || c.Type == "" {
		return nil //nolint:nilerr // the start will tell
	}
	name, _, _ := strings.Cut(expandCPU(c.Type), ",")
	if !knowsCPU(string(out), name) {
		return model.Invalidf("cpu", "this node's QEMU does not support CPU model %q: use %s, sauh, host, max, or a model listed by `%s -cpu help`", c.Type, defaultCPU, Binary)
	}
	return nil
}

// knowsCPU looks a model up in the first of the two lists that QEMU prints; newer versions print no architecture before it.
func knowsCPU(help, name string) bool {
	models, _, _ := strings.Cut(help, "Recognized CPUID flags")
	for line := range strings.Lines(models) {
		fields := strings.Fields(strings.TrimPrefix(strings.TrimSpace(line), "x86 "))
		if len(fields) > 0 && fields[0] == name {
			return true
		}
	}
	return false
}
