package pveconf

import (
	"net/netip"
	"strings"
)

// Net is a guest's NIC: net[n].
type Net struct {
	Key      string // "net0"
	Model    string // "virtio", "e1000" …
	MAC      string // upper case; "" until one is generated
	Bridge   string
	Firewall bool
	LinkDown bool
	MTU      int     // 0: QEMU's default; 1: the bridge's
	Tag      int     // VLAN of the NIC, 0 for none
	Trunks   []Range // VLANs that pass through, each once and in order; nil for all
	Rate     float64 // megabytes a second, 0 is no limit
	Queues   int     // 0 is one
	Props    Props
}

// NetFormat returns the format of a NIC's property string.
func NetFormat() Format { return formatOf("net0") }

// ParseNet reads the value of net[n].
func ParseNet(key, value string) (Net, error) {
	os, err := readChecked(key, value)
	if err != nil {
		return Net{}, err
	}
	return Net{
		Key: key, Model: os.text("model"), MAC: strings.ToUpper(os.text("macaddr")), Bridge: os.text("bridge"),
		Firewall: os.flag("firewall"), LinkDown: os.flag("link_down"), MTU: int(os.integer("mtu")),
		Tag: int(os.integer("tag")), Trunks: merged(parseRanges(os.list("trunks"))), Rate: os.number("rate"),
		Queues: int(os.integer("queues")),
		Props:  os.Props,
	}, nil
}

// StaticAddress returns the IPv4 address that is configured for a NIC such as net0: in the NIC of a container, or in
// the ipconfig with the same number. It is zero for dhcp, manual and an invalid value.
func (g *Guest) StaticAddress(key string) netip.Addr {
	var text string
	if g.container {
		value, _ := g.Get(key)
		nic, _ := ParseContainerNIC(key, value)
		text = nic.IP
	} else {
		key = "ipconfig" + strings.TrimPrefix(key, "net")
		value, _ := g.Get(key)
		config, _ := ParseIPConfig(key, value)
		text = config.IP
	}
	prefix, _ := netip.ParsePrefix(text)
	return prefix.Addr()
}
