package lxc

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// deviceRule allows or denies access to devices. For each kind of access, the last matching rule decides; without
// one, it is allowed.
//
// Sauh enforces the rules itself. LXC takes a single allow rule for the complete list, ignores a deny rule that
// overlaps an allow rule, lets a read-write open pass a rule that denies writing, and ignores the keys of cgroup v1.
type deviceRule struct {
	allow bool
	// kind is unix.BPF_DEVCG_DEV_BLOCK, unix.BPF_DEVCG_DEV_CHAR or anyDevice. The numbers may be anyDevice too.
	kind, major, minor int32
	access             int32
}

const (
	anyDevice = -1
	anyAccess = unix.BPF_DEVCG_ACC_READ | unix.BPF_DEVCG_ACC_WRITE | unix.BPF_DEVCG_ACC_MKNOD
)

var (
	deviceKey = regexp.MustCompile(`^lxc\.cgroup2?\.devices\.(allow|deny)$`)
	// LXC ignores what follows the access, so users put comments there.
	deviceValue = regexp.MustCompile(`^(?:([abc])\s+(\*|\d{1,9}):(\*|\d{1,9})|(/\S+))\s+([rwm]{1,3})(?:\s.*|#.*)?$`)
)

// parseDeviceRule reads "a", "c 10:200 rwm" or "/dev/net/tun rw". For the last form, it returns the path, and a rule
// that lacks the device.
func parseDeviceRule(p pveconf.Prop) (r deviceRule, path string, err error) {
	r = deviceRule{strings.HasSuffix(p.Key, ".allow"), anyDevice, anyDevice, anyDevice, anyAccess}
	if kind, _, _ := strings.Cut(p.Value, "#"); strings.TrimSpace(kind) == "a" {
		return r, "", nil
	}
	m := deviceValue.FindStringSubmatch(p.Value)
	if m == nil {
		return r, "", model.Invalidf(p.Key, "%q is not a device rule; use one such as `c 10:200 rwm`", p.Value)
	}
	if kind, ok := map[string]int32{"b": unix.BPF_DEVCG_DEV_BLOCK, "c": unix.BPF_DEVCG_DEV_CHAR}[m[1]]; ok {
		r.kind = kind
	}
	for i, number := range []*int32{&r.major, &r.minor} {
		if n, err := strconv.ParseInt(m[2+i], 10, 32); err == nil {
			*number = int32(n)
		}
	}
	r.access = 0
	for _, letter := range m[5] {
		r.access |= map[rune]int32{
			'r': unix.BPF_DEVCG_ACC_READ, 'w': unix.BPF_DEVCG_ACC_WRITE, 'm': unix.BPF_DEVCG_ACC_MKNOD,
		}[letter]
	}
	return r, m[4], nil
}

// forDevice returns the rule for one device of the node.
func (r deviceRule) forDevice(d pveconf.Device) (deviceRule, error) {
	st, err := statDevice(d)
	r.kind, r.major, r.minor = unix.BPF_DEVCG_DEV_CHAR, int32(unix.Major(st.Rdev)), int32(unix.Minor(st.Rdev))
	if st.Mode&unix.S_IFMT == unix.S_IFBLK {
		r.kind = unix.BPF_DEVCG_DEV_BLOCK
	}
	return r, err
}

// standardDevices allows null, zero, full, random, urandom, tty, console, ptmx and the pseudo terminals.
func standardDevices() (rules []deviceRule) {
	for _, n := range [][2]int32{{1, 3}, {1, 5}, {1, 7}, {1, 8}, {1, 9}, {5, 0}, {5, 1}, {5, 2}, {136, anyDevice}} {
		rules = append(rules, deviceRule{true, unix.BPF_DEVCG_DEV_CHAR, n[0], n[1], anyAccess})
	}
	return rules
}

// deviceRules collects the rules of the distribution's files, the raw keys and the devices, in this order.
func (s Spec) deviceRules() ([]deviceRule, error) {
	lines := s.includes()
	switch {
	case s.createsDevices(): // its volumes may have working nodes for any device
		lines = append(lines, pveconf.Prop{Key: "lxc.cgroup2.devices.deny", Value: "a"},
			pveconf.Prop{Key: "lxc.cgroup2.devices.deny", Value: "c 5:1 rw"}) // the node's console
	case len(s.IDMap) == 0:
		lines = append(lines, pveconf.Prop{Key: "lxc.cgroup2.devices.deny", Value: "c 10:229 rwm"}) // see Features.FUSE
	}
	rules, err := appendDeviceRules(nil, append(lines, s.Raw...), 0)
	if err != nil {
		return nil, err
	}
	for _, d := range s.allDevices() {
		r, err := deviceRule{allow: true, access: anyAccess}.forDevice(d)
		if err != nil {
			return nil, err
		}
		if rules = append(rules, r); d.ReadOnly {
			r.allow, r.access = false, unix.BPF_DEVCG_ACC_WRITE
			rules = append(rules, r)
		}
	}
	return rules, nil
}

// appendDeviceRules follows lxc.include. An empty value removes the earlier rules of its kind.
func appendDeviceRules(rules []deviceRule, lines []pveconf.Prop, depth int) (_ []deviceRule, err error) {
	const maxDepth = 16
	for _, p := range lines {
		p.Value = unquote(p.Value)
		switch {
		case p.Key == "lxc.include" && p.Value != "":
			included, bad := readIncluded(p.Value)
			if bad != nil {
				return nil, model.Invalidf(p.Key, "%v; correct the path, or remove this key", bad)
			} else if depth == maxDepth {
				return nil, model.Invalidf(p.Key, "%s includes itself; remove that line", p.Value)
			}
			rules, err = appendDeviceRules(rules, included, depth+1)
		case !deviceKey.MatchString(p.Key):
		case p.Value == "":
			allow := strings.HasSuffix(p.Key, ".allow")
			rules = slices.DeleteFunc(rules, func(r deviceRule) bool { return r.allow == allow })
			if len(rules) > 0 && !rules[0].allow && rules[0].coversAll() {
				rules = slices.Insert(rules, 1, standardDevices()...)
			}
		default:
			rules, err = appendDeviceRule(rules, p)
		}
		if err != nil {
			return nil, err
		}
	}
	return rules, nil
}

// appendDeviceRule keeps the standard devices after a rule that denies everything: no container works without them.
func appendDeviceRule(rules []deviceRule, p pveconf.Prop) ([]deviceRule, error) {
	r, path, err := parseDeviceRule(p)
	if err == nil && path != "" {
		r, err = r.forDevice(pveconf.Device{Key: p.Key, Path: path})
	}
	switch {
	case !r.coversAll():
		return append(rules, r), err
	case r.allow:
		return nil, err
	}
	return append([]deviceRule{r}, standardDevices()...), err
}

func (r deviceRule) coversAll() bool {
	return r == deviceRule{r.allow, anyDevice, anyDevice, anyDevice, anyAccess}
}

// readIncluded reads a configuration file of LXC, or the *.conf files of a directory.
func readIncluded(path string) (lines []pveconf.Prop, err error) {
	if entries, err := os.ReadDir(path); err == nil {
		for _, e := range entries {
			if strings.HasSuffix(e.Name(), ".conf") {
				lines = append(lines, pveconf.Prop{Key: "lxc.include", Value: filepath.Join(path, e.Name())})
			}
		}
		return lines, nil
	}
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // LXC reports a missing file, and accepts a missing directory
		return nil, err
	}
	for line := range strings.Lines(string(text)) {
		if key, value, ok := strings.Cut(line, "="); ok {
			lines = append(lines, pveconf.Prop{Key: strings.TrimSpace(key), Value: strings.TrimSpace(value)})
		}
	}
	return lines, nil
}

// unquote removes the quotes around a value, as LXC does.
func unquote(value string) string {
	if n := len(value); n >= 2 && value[0] == value[n-1] && strings.ContainsAny(value[:1], `"'`) {
		return value[1 : n-1]
	}
	return value
}
