package qemu

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// DryRun has QEMU build the guest's machine without running it, which shows whether QEMU accepts the CPU and the
// devices on this node. Empty files replace the disks, and nothing is connected to a bridge. A refusal is
// model.ErrInvalid; any other error is inconclusive. The args option is included only if [Spec.CanDryRunArgs].
func DryRun(ctx context.Context, s Spec) error {
	for n, where := range s.Serials {
		if _, err := os.Stat(where); filepath.IsAbs(where) && err != nil {
			return model.Errorf(model.ErrInvalid, "serial%d: this node has no device %s; remove the option", n, where)
		}
	}
	dir, err := os.MkdirTemp("", "sauh-try-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	if s, err = s.withoutHostResources(dir); err != nil {
		return err
	}
	args := s.Extra
	if !s.CanDryRunArgs() {
		s.Extra = nil
	}
	refusal, err := buildMachine(ctx, s)
	if refusal == "" {
		return err
	}
	if s.Extra = nil; len(args) > 0 {
		if before, err := buildMachine(ctx, s); before == "" && err == nil {
			return model.Errorf(model.ErrInvalid, "args: QEMU refuses them on this node: %s; change or remove them",
				refusal)
		}
	}
	return model.Errorf(model.ErrInvalid, "QEMU refuses the guest's hardware on this node: %s", refusal)
}

// reachesHost matches the values of options that open something on the node.
var reachesHost = regexp.MustCompile(`/|file|path|vfio|vhost|usb-host|loader|kernel=|initrd|firmware|dtb`)

// CanDryRunArgs reports whether the args option only describes hardware, so that a dry run with it cannot affect the
// node.
func (s Spec) CanDryRunArgs() bool {
	harmless := []string{"-device", "-cpu", "-smbios", "-global", "-machine", "-M", "-smp", "-rtc", "-uuid"}
	for words := s.Extra; len(words) > 0; words = words[1:] {
		if words[0] == "-no-hpet" || words[0] == "-no-acpi" { // without a value
			continue
		}
		if len(words) < 2 || !slices.Contains(harmless, words[0]) || reachesHost.MatchString(words[1]) {
			return false
		}
		words = words[1:]
	}
	return true
}

// withoutHostResources returns s with no use of the node's disks, bridges, serial devices and huge pages. Its files are
// in dir.
func (s Spec) withoutHostResources(dir string) (Spec, error) {
	s.RunDir, s.Paused, s.HugePagesMiB, s.ServesSPICE = dir, true, 0, false
	s.Disks = slices.DeleteFunc(slices.Clone(s.Disks), func(d Disk) bool { return d.ID == tpmState })
	for i, d := range s.Disks {
		d.Path, d.Format, d.Direct, d.AIO, d.Passthrough = filepath.Join(dir, d.ID), storage.Raw, false, "", false
		d.DefaultAIO = ""
		if err := errors.Join(os.WriteFile(d.Path, nil, 0o600), os.Truncate(d.Path, 1<<20)); err != nil {
			return s, err
		}
		s.Disks[i] = d
	}
	s.NICs, s.Serials = slices.Clone(s.NICs), slices.Clone(s.Serials)
	for i := range s.NICs {
		s.NICs[i].Bridge, s.NICs[i].Tap = "", ""
	}
	for i, where := range s.Serials {
		if where != "" {
			s.Serials[i] = "socket"
		}
	}
	return s, nil
}

// buildMachine runs QEMU until its monitor answers, which it does when the machine is complete. Otherwise it returns
// QEMU's reason.
func buildMachine(ctx context.Context, s Spec) (refusal string, err error) {
	runtime.LockOSThread() // the death signal follows the thread
	defer runtime.UnlockOSThread()
	cmd := exec.CommandContext(ctx, Binary, append(Argv(s), "-qmp", "stdio", "-sandbox", sandbox)...)
	var stderr bytes.Buffer
	cmd.Dir, cmd.Stderr, cmd.SysProcAttr = s.RunDir, &stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return "", err
	}
	if err := cmd.Start(); err != nil {
		return "", err
	}
	_, _ = io.WriteString(in, `{"execute":"qmp_capabilities"}`+"\n") // it may have exited, which shows below
	answered := false
	for lines := bufio.NewScanner(out); !answered && lines.Scan(); {
		answered = strings.HasPrefix(lines.Text(), `{"return"`)
	}
	if answered {
		_ = cmd.Process.Kill()
	}
	err = cmd.Wait()
	switch refusal = lastErrorLine(stderr.String()); {
	case answered:
		return "", nil
	case ctx.Err() != nil:
		return "", ctx.Err()
	case refusal == "":
		return "", fmt.Errorf("QEMU exited without a reason: %w", err)
	}
	return refusal, nil
}
