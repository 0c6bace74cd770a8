package sdn

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Problem is a reason why a configuration cannot be applied.
type Problem struct {
	Kind Kind
	ID   string
	// Key is the option or, for the object as a whole, the name of its kind.
	Key  string
	Line int
	Text string
	// Local means that the problem can be detected from its own section only. InUse means that the change would
	// disconnect guests.
	Local, InUse bool
}

func (p Problem) String() string {
	switch {
	case p.InUse:
		return p.Text
	case p.Key == p.Kind.String():
		return fmt.Sprintf("%s %s: %s", p.Kind, p.ID, p.Text)
	}
	return fmt.Sprintf("%s %s: %s: %s", p.Kind, p.ID, p.Key, p.Text)
}

// same reports whether two problems are equal, apart from details that can change: the line, and the guests named.
func (p Problem) same(q Problem) bool {
	return p.Kind == q.Kind && p.ID == q.ID && p.Key == q.Key && p.InUse == q.InUse && (p.InUse || p.Text == q.Text)
}

// firstNew returns a problem that was not there before. Old ones do not block an edit, or they could not be fixed.
func firstNew(before, after []Problem) (Problem, bool) {
	for _, p := range after {
		if !slices.ContainsFunc(before, p.same) {
			return p, true
		}
	}
	return Problem{}, false
}

// refusal returns p as the error of a request about the object id of kind k, or about a new one if id is "".
func (p Problem) refusal(k Kind, id string) error {
	switch {
	case p.InUse:
		return model.Errorf(model.ErrBusy, "%s", p)
	case p.Kind == k && (id == "" || p.ID == id):
		return model.Invalidf(p.Key, "%s", p.Text)
	}
	return model.Errorf(model.ErrInvalid, "%s", p)
}

// object reads the options of a section, and collects its problems. An invalid value reads as the zero value.
type object struct {
	pveconf.Section
	kind     Kind
	problems *[]Problem
	unused   *[]Problem
}

// noEffect reports an option, if the object has it, that is stored as in Proxmox VE but changes nothing.
func (o object) noEffect(key, format string, args ...any) {
	if o.has(key) {
		text := "has no effect: " + fmt.Sprintf(format, args...)
		*o.unused = append(*o.unused, Problem{Kind: o.kind, ID: o.ID, Key: key, Text: text})
	}
}

// conflict reports a problem that depends on other objects or on the cluster.
func (o object) conflict(key, format string, args ...any) {
	p := Problem{Kind: o.kind, ID: o.ID, Key: key, Line: o.Line, Text: fmt.Sprintf(format, args...)}
	if i := slices.IndexFunc(o.Options, func(opt pveconf.Option) bool { return opt.Key == key }); i >= 0 {
		p.Line = o.Options[i].Line
	}
	*o.problems = append(*o.problems, p)
}

// invalid reports a problem of the section itself.
func (o object) invalid(key, format string, args ...any) {
	o.conflict(key, format, args...)
	(*o.problems)[len(*o.problems)-1].Local = true
}

func (o object) has(key string) bool { _, ok := o.Get(key); return ok }

func (o object) text(key string) string { v, _ := o.Get(key); return v }

func (o object) number(key string, least, most int) int {
	n, err := strconv.Atoi(o.text(key))
	if o.has(key) && (err != nil || n < least || n > most) {
		o.invalid(key, "%q is not a number from %d to %d", o.text(key), least, most)
		return 0
	}
	return n
}

func isOff(value string) bool {
	return slices.Contains([]string{"0", "no", "off", "false"}, strings.ToLower(value))
}

func (o object) flag(key string) bool {
	if !o.has(key) || isOff(o.text(key)) {
		return false
	}
	if !slices.Contains([]string{"", "1", "yes", "on", "true"}, strings.ToLower(o.text(key))) {
		o.invalid(key, "%q is not a boolean; use 1 or 0", o.text(key))
		return false
	}
	return true
}

func (o object) parseAddress(key, value string) netip.Addr {
	a, err := netip.ParseAddr(value)
	if err != nil || a.Zone() != "" || !a.IsGlobalUnicast() {
		o.invalid(key, "%q is not a unicast IP address, such as 192.0.2.1", value)
		return netip.Addr{}
	}
	return a
}

// addressFor reads an address of the same family as a subnet.
func (o object) addressFor(key string, subnet netip.Prefix) netip.Addr {
	if !o.has(key) {
		return netip.Addr{}
	}
	a := o.parseAddress(key, o.text(key))
	if a.IsValid() && a.Is6() != subnet.Addr().Is6() {
		o.invalid(key, "%s and the subnet must both be IPv4 or both be IPv6", a)
		return netip.Addr{}
	}
	return a
}

// allowOnly reports the options that are not among known. An unsupported flag that is turned off is accepted.
func (o object) allowOnly(known string) {
	for _, opt := range o.Options {
		if slices.Contains(strings.Fields(known), opt.Key) {
			continue
		}
		why, isFlag := unsupported(opt.Key)
		switch {
		case isFlag && isOff(opt.Value):
		case why != "":
			o.invalid(opt.Key, "%s", why)
		default:
			o.invalid(opt.Key, "is not an option of type %s; remove it (options: %s)", o.Type,
				strings.ReplaceAll(known, " ", ", "))
		}
	}
}

// unsupported gives the remedy for an option of Proxmox VE that [Network] cannot express.
func unsupported(key string) (why string, isFlag bool) {
	switch key {
	case "dns", "reversedns":
		return "Sauh has no DNS plugins; remove this option, and set 'dhcp dnsmasq' to give guests DNS names", false
	case "fabric":
		return "Sauh has no fabrics; remove this option, and set peers, or omit them to use the cluster's nodes", false
	case "isolate-ports":
		return "Sauh cannot isolate the ports of a VNet; remove this option, and use the guests' firewalls", true
	case "bridge-disable-mac-learning":
		return "Sauh's bridges always learn MAC addresses; remove this option, and use the firewall's macfilter", true
	}
	return "", false
}
