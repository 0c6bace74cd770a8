package ovf

import (
	"cmp"
	"errors"
	"slices"
	"strings"
)

// readOS sets ostype. The vendor's name for the system comes first: exporters write 1 ("other") or an older system's
// number as the standard ID of a recent one.
func (r *reader) readOS() error {
	section := r.system.child("OperatingSystemSection")
	vendor := strings.ToLower(cmp.Or(section.attr("osType"), section.value("OSType"),
		r.system.child("Machine").attr("OSType")))
	if strings.HasPrefix(vendor, "arm-") || strings.Contains(vendor, "_arm") {
		return errors.New("the appliance is built for ARM processors: use its x86-64 version")
	}
	r.Settings["ostype"] = cmp.Or(osByName(vendor), osByID(number(section.attr("id"))), "other")
	return nil
}

// osByName understands the lowercase guest IDs of VMware (windows9_64guest) and VirtualBox (windows10_64).
func osByName(name string) string {
	for _, row := range [][2]string{ // the first match counts
		{"win11", "windows11 windows12 windows2019srvnext windows2022 windows2025"},
		{"win10", "windows10 windows9_ windows9guest windows9server windows2016 windows2019"},
		{"win8", "windows8 windows2012"},
		{"win7", "windows7"},
		{"w2k8", "windows2008 winlonghorn"},
		{"wvista", "vista"},
		{"w2k3", "windows2003 winnet"},
		{"wxp", "windowsxp winxp"},
		{"w2k", "windows2000 win2000"},
		{"solaris", "solaris"},
		{"l24", "linux24 24xlinux"},
		{"l26", "linux ubuntu debian rhel redhat centos fedora sles suse oracle photon coreos gentoo asianux mandriva"},
	} {
		if slices.ContainsFunc(strings.Fields(row[1]), func(part string) bool { return strings.Contains(name, part) }) {
			return row[0]
		}
	}
	return ""
}

// osByID understands the values of OSType in the DMTF class CIM_OperatingSystem.
func osByID(id int) string {
	switch id {
	case 36, 79, 80, 82, 83, 84, 85, 87, 89, 90, 91, 92, 93, 94, 95, 96, 99, 100, 101, 106, 107, 108, 109:
		return "l26"
	case 97, 98:
		return "l24"
	case 29, 81:
		return "solaris"
	case 58:
		return "w2k"
	case 67, 71, 72:
		return "wxp"
	case 69, 70:
		return "w2k3"
	case 73, 74:
		return "wvista"
	case 76, 77:
		return "w2k8"
	case 103, 105:
		return "win7"
	case 111, 112, 113, 114, 115, 117, 118:
		return "win8"
	case 116, 119, 120, 121:
		return "win10"
	case 122, 123:
		return "win11"
	}
	return ""
}
