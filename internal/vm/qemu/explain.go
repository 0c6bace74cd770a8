package qemu

import (
	"regexp"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

var (
	// QEMU prefixes an error message with the offending option.
	optionEcho = regexp.MustCompile(`^qemu-system-x86_64: (-[a-z]+ (\{.*\}|\S+): )?`)
	openFailed = regexp.MustCompile(`Could not open '([^']+)': (.+)`)
)

// explain converts the output of a QEMU that failed to start into a user-facing error that wraps a sentinel.
func explain(s Spec, stderr string, cause error) error {
	text := lastErrorLine(stderr)
	has := func(part string) bool { return strings.Contains(stderr, part) }
	switch {
	case has(`Failed to get "`) && has("lock"):
		return model.Errorf(storage.ErrInUse,
			"disk image %s of guest %s is in use by another process: stop that process first (%s)",
			imageIn(stderr, s), s.VMID, text)
	case has("Device or resource busy") && has("/dev/net/tun"):
		return model.Errorf(model.ErrBusy, "a network interface of guest %s is in use by another process (%s)",
			s.VMID, text)
	case has("Cannot lock pid file") || has("cannot create PID file"):
		return model.Errorf(model.ErrBusy, "guest %s is already running: another process holds its PID file (%s)",
			s.VMID, text)
	case has("cannot set up guest memory"):
		return model.Errorf(model.ErrUnavailable, "not enough free memory on this node to allocate %d MiB for guest %s",
			s.MemoryMiB, s.VMID)
	// QEMU resolves a backing file relative to the clone's path
	case has("Could not open backing file: Could not parse fdset"):
		return model.Errorf(model.ErrUnavailable, "guest %s is a linked clone, and its unprivileged QEMU cannot "+
			"reach the template's disk: run `chmod o+x` on the storage's directory and those above it, "+
			"or use a full clone", s.VMID)
	case has("unsupported machine type"):
		return model.Errorf(model.ErrInvalid, "this node's QEMU does not support machine type %s of guest %s",
			s.Machine, s.VMID)
	}
	if m := openFailed.FindStringSubmatch(stderr); m != nil {
		if storage.IsUnreachableText(m[2]) {
			return storage.Unreachablef("cannot open disk image %s of guest %s: %s", m[1], s.VMID, m[2])
		}
		kind := model.ErrUnavailable
		if m[2] == "No such file or directory" {
			kind = model.ErrNotFound
		}
		return model.Errorf(kind, "cannot open disk image %s of guest %s: %s", m[1], s.VMID, m[2])
	}
	if err := explainTPM(s, stderr, readFileOrEmpty(appArmorProfiles)); err != nil {
		return err
	}
	if text == "" {
		text = cause.Error()
	}
	return model.Errorf(model.ErrUnavailable, "QEMU failed to start guest %s: %s", s.VMID, text)
}

// lastErrorLine returns the last line of stderr that is not a warning.
func lastErrorLine(stderr string) string {
	last := ""
	for line := range strings.Lines(stderr) {
		line = strings.TrimSpace(line)
		if line != "" && !strings.Contains(line, ": warning: ") && !isTPMNoise(line) &&
			!strings.HasPrefix(line, "Is another process") {
			last = optionEcho.ReplaceAllString(line, "")
		}
	}
	return last
}

// imageIn returns the path of the disk image that stderr refers to.
func imageIn(stderr string, s Spec) string {
	for _, d := range s.Disks {
		if strings.Contains(stderr, d.node("file")) || strings.Contains(stderr, d.Node()+`"`) ||
			strings.Contains(stderr, d.Path) {
			return d.Path
		}
	}
	return "(unknown)"
}
