package ovf

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
)

// NIC is a network interface.
type NIC struct {
	Model string
	// Network is the appliance's name for the network that the NIC belongs in, such as "Management". It may be empty.
	Network string
}

const maxNICs = 32

func (r *reader) readNICs() {
	items := slices.DeleteFunc(slices.Clone(r.items), func(item *element) bool { return resourceType(item) != typeNIC })
	// VirtualBox writes E1000 or PCNet32 in the standard section, whatever the adapter is.
	adapters := slices.DeleteFunc(r.virtualBox().child("Network").all("Adapter"), func(a *element) bool {
		return !isTrue(a.attr("enabled"))
	})
	var addresses []string
	for n, item := range items {
		if n >= maxNICs {
			r.ignoredDevices = append(r.ignoredDevices, "NICs after the first "+strconv.Itoa(maxNICs))
			break
		}
		key, models, address := "net"+strconv.Itoa(n), subtypes(item), item.value("Address")
		if len(adapters) == len(items) {
			models = slices.Insert(models, 0, strings.ToLower(adapters[n].attr("type")))
			address = cmp.Or(address, adapters[n].attr("MACAddress"))
		}
		model := nicModel(models)
		if named := item.value("ResourceSubType"); model == "" && named != "" {
			r.Warn(WarnNICReplaced, key, named)
		}
		if address != "" {
			addresses = append(addresses, key)
		}
		if connect := item.value("AutomaticAllocation"); connect != "" && !isTrue(connect) {
			r.ignoredSettings = append(r.ignoredSettings, "disconnected link of "+key)
		}
		r.NICs = append(r.NICs, NIC{Model: cmp.Or(model, "e1000"), Network: clip(item.value("Connection"))})
	}
	// An appliance is often imported more than once, and its copies must not share an address.
	r.warnList(WarnNewMACAddress, addresses)
}

// nicModel returns QEMU's name for the first of the models that it emulates, or "".
func nicModel(models []string) string {
	for _, model := range models {
		switch model {
		case "e1000", "e1000e", "vmxnet3", "rtl8139", "virtio":
			return model
		case "virtio-net":
			return "virtio"
		case "82540em", "82543gc", "82545em":
			return "e1000"
		case "pcnet32", "am79c970a", "am79c973":
			return "pcnet"
		}
	}
	return ""
}
