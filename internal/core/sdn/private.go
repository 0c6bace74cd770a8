package sdn

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"

	"sauh.dev/sauh/internal/core/model"
)

// firstPrivateTag leaves the low network identifiers, which often mirror VLAN IDs, to administrators.
const firstPrivateTag = 10000

// maxPrivateBits leaves 13 addresses beside the gateway, of which each node takes one.
const maxPrivateBits = 28

// CheckName refuses what cannot be the name of a network, as the value of a parameter.
func CheckName(param, name string) error {
	if !objectName.MatchString(name) {
		return model.Invalidf(param, "%q %s", name, nameRule)
	}
	return nil
}

// NumberedName appends a number to a network's name, which it shortens as far as necessary.
func NumberedName(name string, number int) string {
	const maxName = 8
	suffix := strconv.Itoa(number)
	return name[:min(len(name), maxName-len(suffix))] + suffix
}

// CreatePrivate adds a VXLAN zone, a VNet of the same name and a subnet with DHCP, and puts them in force. Other
// pending changes stay pending. If subnet is the zero value, it picks a free /24.
func (s *State) CreatePrivate(w Environment, name string, subnet netip.Prefix, nat bool) error {
	if err := CheckName("name", name); err != nil {
		return err
	}
	if err := s.checkNameIsFree(name); err != nil {
		return err
	}
	pending, _, err := Resolve(s.Pending, s.Applied, w)
	if err != nil {
		return err
	}
	taken := slices.Concat(s.Applied.Networks, pending.Networks)
	if !subnet.IsValid() {
		if subnet = freeSubnet(w, s.Applied, taken); !subnet.IsValid() {
			return model.Invalidf("subnet", "no private subnet is free; name one")
		}
	}
	if subnet != subnet.Masked() {
		return model.Invalidf("subnet", "%s is an address, not a subnet; use %s", subnet, subnet.Masked())
	}
	if !subnet.Addr().Is4() || subnet.Bits() > maxPrivateBits {
		return model.Invalidf("subnet", "%s is not an IPv4 subnet of size /%d or larger, such as 10.100.0.0/24",
			subnet, maxPrivateBits)
	}
	tag := firstPrivateTag
	for slices.ContainsFunc(taken, func(n Network) bool { return n.Tag == tag }) {
		tag++
	}
	return s.changeBoth(w, func(f *Files) error { return f.addPrivate(name, tag, subnet, nat) })
}

func (s *State) checkNameIsFree(name string) error {
	for _, f := range []Files{s.Running, s.Pending} {
		for _, k := range []Kind{VNetKind, ZoneKind} {
			if _, err := f.Find(k, name); err == nil {
				what := map[Kind]string{VNetKind: "network", ZoneKind: "zone"}[k]
				return model.Errorf(model.ErrExists, "%s %s already exists; choose another name", what, name)
			}
		}
	}
	return nil
}

func (f *Files) addPrivate(name string, tag int, subnet netip.Prefix, nat bool) error {
	gateway := subnet.Addr().Next()
	settings := Settings{
		"vnet": {name}, "gateway": {gateway.String()},
		RangeKey: {fmt.Sprintf("start-address=%s,end-address=%s", gateway.Next(), broadcastOf(subnet).Prev())},
	}
	if nat {
		settings["snat"] = []string{"1"}
	}
	return errors.Join(
		f.Add(ZoneKind, string(VXLAN), name, Settings{"dhcp": {"dnsmasq"}, "ipam": {BuiltinIPAM}}),
		f.Add(VNetKind, "vnet", name, Settings{"zone": {name}, "tag": {strconv.Itoa(tag)}}),
		f.Add(SubnetKind, "subnet", SubnetID(name, subnet.String()), settings))
}

// freeSubnet returns the zero value if there is none. It skips the low subnets, which sites tend to use themselves.
func freeSubnet(w Environment, applied Applied, taken []Network) netip.Prefix {
	for _, block := range [][2]byte{{10, 100}, {10, 200}, {172, 29}, {192, 168}} {
		for third := range 256 {
			p := netip.PrefixFrom(netip.AddrFrom4([4]byte{block[0], block[1], byte(third), 0}), 24)
			_, _, used := w.overlap(p, applied)
			if !used && !slices.ContainsFunc(taken, func(n Network) bool {
				return slices.ContainsFunc(n.Subnets, func(s Subnet) bool { return s.Prefix.Overlaps(p) })
			}) {
				return p
			}
		}
	}
	return netip.Prefix{}
}

// DeleteNetwork removes a VNet that is in force, with its subnets and its pending changes. It also removes a zone of
// the same name that has no other VNet. Other pending changes stay pending.
func (s *State) DeleteNetwork(w Environment, name string) error {
	if _, ok := s.Applied.Network(name); !ok {
		return NoNetwork(name)
	}
	running, _ := s.Running.children(ZoneKind, name) // changeBoth reports a file that cannot be parsed
	pending, _ := s.Pending.children(ZoneKind, name)
	ownZone := slices.Equal(slices.Compact(append(running, pending...)), []string{name})
	return s.changeBoth(w, func(f *Files) error {
		subnets, err := f.children(VNetKind, name)
		remove := func(k Kind, id string) {
			if err == nil {
				if err = f.Remove(k, id); errors.Is(err, model.ErrNotFound) { // its removal was pending
					err = nil
				}
			}
		}
		for _, id := range subnets {
			remove(SubnetKind, id)
		}
		remove(VNetKind, name)
		if ownZone {
			remove(ZoneKind, name)
		}
		return err
	})
}

// NoNetwork is the error for a network that is not in force.
func NoNetwork(name string) error {
	return model.Errorf(model.ErrNotFound, "network %s does not exist; run 'sauh net list' to list the networks", name)
}

// changeBoth makes the same edit in the running and in the pending files.
func (s *State) changeBoth(w Environment, edit func(*Files) error) error {
	for _, f := range []*Files{&s.Running, &s.Pending} {
		p, found, err := s.change(w, f, edit)
		switch {
		case err != nil:
			return err
		case found && p.InUse:
			return p.refusal(p.Kind, p.ID)
		case found && p.Kind == SubnetKind:
			return model.Invalidf("subnet", "%s", p.Text)
		case found:
			return model.Invalidf("name", "%s", p.Text)
		}
	}
	var err error
	// Any problems existed before this edit, and the nodes report them.
	s.Applied, _, err = Resolve(s.Running, s.Applied, w)
	return err
}
