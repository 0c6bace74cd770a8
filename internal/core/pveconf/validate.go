package pveconf

import (
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sshkeys"
	"sauh.dev/sauh/internal/core/units"
)

// Validate checks the value of a key in its stored form. The error is a *model.InvalidError that names the invalid part
// and the allowed values. A key that Proxmox VE does not have is rejected.
func Validate(key, value string) error {
	o, ok := keyOption(key)
	if !ok {
		return unknownKey(key)
	}
	if err := o.check(key, "", value); err != nil {
		if sshkeys.HasPrivate(value) { // err quotes the value
			return model.Invalidf(key, "%v", sshkeys.ErrPrivate)
		}
		return err
	}
	if o.kind != kindStructured {
		return nil
	}
	os, err := readOptions(key, value)
	if err != nil {
		return err
	}
	return checkCombination(key, os)
}

// IsNone reports whether value is empty and that means "unset", as in Proxmox VE: for strings, lists, and structured
// values without a required option. Some clients always send all keys.
func IsNone(key, value string) bool {
	if strings.TrimSpace(value) != "" {
		return false
	}
	switch Canonical(key) {
	case "boot", "description": // an empty value has its own meaning here
		return false
	case "nameserver", "tags":
		return true
	}
	return Validate(key, "") == nil
}

// checkCombination checks the dependencies between the options of a key.
func checkCombination(key string, os options) error {
	switch collapse(Canonical(key)) {
	case "smbios1":
		_, err := smbiosOf(os)
		return err
	case "hostpci[n]", "usb[n]":
		_, host := os.Get("host")
		_, mapping := os.Get("mapping")
		if host == mapping {
			return model.Invalidf(key, "specify either host (a device) or mapping (the name of a device mapping)")
		}
	case "ipconfig[n]":
		for _, p := range [][2]string{{"gw", "ip"}, {"gw6", "ip6"}} {
			gateway, has := os.Get(p[0])
			if _, address := os.Get(p[1]); has && !address {
				return model.Invalidf(key, "gateway %s=%s requires an address; also set %s", p[0], gateway, p[1])
			}
		}
	case "boot":
		return checkBootOrder(key, os.list("order"))
	case "ide[n]", "sata[n]", "scsi[n]", "virtio[n]":
		return checkDiskSerial(key, os)
	}
	return nil
}

// checkDiskSerial rejects a SCSI serial number that is too long for QEMU. On other buses QEMU truncates it.
func checkDiskSerial(key string, os options) error {
	const limit = 36
	if n := len(decodeText(os.text("serial"))); n > limit && strings.HasPrefix(key, "scsi") {
		return model.Invalidf(key, "serial is %d bytes long; the limit is %d", n, limit)
	}
	return nil
}

// checkBootOrder rejects devices that are not bootable or are listed twice.
func checkBootOrder(key string, order []string) error {
	for i, d := range order {
		family, _, _ := SplitIndex(d)
		if collapse(d) == d || !inList("virtio scsi sata ide net hostpci usb", family) {
			return model.Invalidf(key, "%s is not a bootable device; use a form such as order=virtio0;net0", quote(d))
		}
		if slices.Contains(order[:i], d) {
			return model.Invalidf(key, "%s is listed twice in the boot order", d)
		}
	}
	return nil
}

func unknownKey(key string) error {
	if family, _, ok := SplitIndex(key); ok {
		if limit, numbered := indexLimit(family); numbered {
			return model.Invalidf(key, "no such device; use %s0 to %s%d", family, family, limit)
		}
	}
	return model.Invalidf(key, "unknown guest configuration option")
}

// check validates a value. If name is set, the message has the form "tag=5000"; otherwise it quotes the value.
func (o *option) check(key, name, value string) error {
	if n := len([]rune(value)); o.maxLen > 0 && n > o.maxLen {
		return model.Invalidf(key, "%.60s is %d characters long; the limit is %d", label(name, value), n, o.maxLen)
	}
	switch o.kind {
	case kindBoolean:
		if _, err := parseBool("", value); err != nil {
			return model.Invalidf(key, "%s is not a boolean; use 1 or 0", label(name, value))
		}
	case kindInteger:
		if n, ok := parseWhole(value); !ok || !o.inRange(float64(n)) {
			return model.Invalidf(key, "%s is not allowed; %s", label(name, value), o.allowed())
		}
	case kindNumber:
		if f, ok := parseDecimal(value); !ok || !o.inRange(f) {
			return model.Invalidf(key, "%s is not allowed; %s", label(name, value), o.allowed())
		}
	case kindText:
		return o.checkText(key, name, value)
	case kindStructured:
	}
	return nil
}

func (o *option) checkText(key, name, value string) error {
	if o.enum != "" && !inList(o.enum, value) {
		return model.Invalidf(key, "%s is not allowed; %s", label(name, value), o.allowed())
	}
	f, ok := formOf(o.form)
	if !ok {
		return nil
	}
	part, wrong := f.firstInvalid(value)
	switch {
	case !wrong:
		return nil
	case name == "":
		return model.Invalidf(key, "%s is not %s; %s", quote(part), f.what, f.remedy)
	case part != value:
		return model.Invalidf(key, "%s: %s is not %s; %s", label(name, value), quote(part), f.what, f.remedy)
	}
	return model.Invalidf(key, "%s is not %s; %s", label(name, value), f.what, f.remedy)
}

// inList looks a value up in a list that is separated by blanks.
func inList(list, value string) bool {
	for s := range strings.SplitSeq(list, " ") {
		if s == value {
			return true
		}
	}
	return false
}

// allowed describes the valid values for an error message.
func (o *option) allowed() string {
	what := "number"
	if o.kind == kindInteger {
		what = "whole number"
	}
	if o.unit != "" {
		what += " of " + o.unit
	}
	f, formed := formOf(o.form)
	switch {
	case o.kind == kindBoolean:
		return "use 1 or 0"
	case (o.kind == kindInteger || o.kind == kindNumber) && o.low == "":
		return "use a " + what
	case (o.kind == kindInteger || o.kind == kindNumber) && o.high == "":
		return "use a " + what + " from " + o.low
	case o.kind == kindInteger || o.kind == kindNumber:
		return "use a " + what + " from " + o.low + " to " + o.high
	case o.enum != "":
		return "use one of " + strings.ReplaceAll(o.enum, " ", ", ")
	case formed:
		return f.remedy
	}
	return "use the form " + o.name + "=TEXT"
}

func (o *option) inRange(f float64) bool {
	for _, bound := range []struct {
		text string
		sign float64
	}{{o.low, 1}, {o.high, -1}} {
		if limit, err := strconv.ParseFloat(bound.text, 64); err == nil && (f-limit)*bound.sign < 0 {
			return false
		}
	}
	return true
}

// label formats a value for an error message.
func label(name, value string) string {
	if name == "" {
		return quote(value)
	}
	return name + "=" + value
}

// quote quotes and truncates a value.
func quote(value string) string { return fmt.Sprintf("%.80q", value) }

func parseBool(key, value string) (bool, error) {
	switch strings.ToLower(value) {
	case "1", "on", "yes", "true":
		return true, nil
	case "0", "off", "no", "false":
		return false, nil
	}
	return false, model.Invalidf(key, "%q is not a boolean; use 1 or 0", value)
}

func parseInt(key, value string, low, high int64) (int64, error) {
	n, err := strconv.ParseInt(value, 10, 64)
	if err != nil || n < low || n > high {
		if high == math.MaxInt64 {
			return 0, model.Invalidf(key, "%q is not allowed; use a whole number of at least %d", value, low)
		}
		return 0, model.Invalidf(key, "%q is not allowed; use a whole number from %d to %d", value, low, high)
	}
	return n, nil
}

func parseWhole(value string) (int64, bool) {
	n, err := strconv.ParseInt(value, 10, 64)
	return n, err == nil
}

var decimalText = regexp.MustCompile(`^-?\d{1,15}(\.\d+)?$`)

// parseDecimal parses a decimal number without an exponent.
func parseDecimal(value string) (float64, bool) {
	f, err := strconv.ParseFloat(value, 64)
	return f, err == nil && decimalText.MatchString(value)
}

func parseSize(key, value string) (int64, error) {
	if !diskSize.MatchString(value) {
		return 0, model.Invalidf(key, "size=%s is not a size; use a number followed by K, M, G or T, such as 4G", value)
	}
	n, err := units.ParseBytes(value)
	if err != nil {
		return 0, model.Invalidf(key, "size=%s is too large", value)
	}
	return n, nil
}
