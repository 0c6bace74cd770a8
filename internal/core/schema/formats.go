package schema

import (
	"fmt"
	"net/netip"
	"strings"

	"sauh.dev/sauh/internal/core/sshkeys"
)

// checkFormat validates the formats that several methods share, and accepts any value for other formats.
func checkFormat(format, value string) string {
	var ok bool
	var what string
	switch format {
	case "pve-node":
		ok, what = isLabel(value), "node name"
	case "pve-vmid":
		ok, what = len(value) >= 3 && len(value) <= 9 && value[0] != '0' && consistsOf(value, digits), "VM ID"
	case "dns-name":
		ok, what = isDNSName(value), "DNS name"
	case "ip":
		ok, what = isIP(value, "46"), "IP address"
	case "ipv4":
		ok, what = isIP(value, "4"), "IPv4 address"
	case "ipv6":
		ok, what = isIP(value, "6"), "IPv6 address"
	case "CIDR":
		ok, what = isNetwork(value, "46"), "CIDR network"
	case "CIDRv4":
		ok, what = isNetwork(value, "4"), "IPv4 CIDR network"
	case "CIDRv6":
		ok, what = isNetwork(value, "6"), "IPv6 CIDR network"
	case "mac-addr":
		ok, what = isUnicastMAC(value), "unicast MAC address"
	case "email", "email-opt":
		name, at, found := strings.Cut(value, "@")
		ok, what = value == "" && format == "email-opt" || found && name != "" && isDNSName(at) &&
			!strings.ContainsAny(name, " \t\r\n"), "email address"
	case "address":
		ok, what = isIP(value, "46") || isDNSName(value), "address: "+value
	default:
		return checkID(format, value)
	}
	if ok {
		return ""
	}
	return "value does not look like a valid " + what
}

// checkID validates the identifiers that end up in the names of files and processes.
func checkID(format, value string) string {
	switch format {
	case "pve-configid":
		if len(value) < 2 || !consistsOf(value[:1], letters) || !consistsOf(value, letters+digits+"_-") {
			return fmt.Sprintf("invalid configuration ID '%s'", value)
		}
	case "pve-storage-id":
		if len(value) < 2 || !consistsOf(value[:1], letters) || !consistsOf(value, letters+digits+"-_.") ||
			!consistsOf(value[len(value)-1:], letters+digits) {
			return fmt.Sprintf("storage ID '%s' contains illegal characters", value)
		}
	case "urlencoded":
		if !consistsOf(value, letters+digits+"-%_.!~*'()") {
			return notURLEncoded(value)
		}
	}
	return ""
}

const (
	digits  = "0123456789"
	letters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
)

func consistsOf(s, chars string) bool {
	for i := range len(s) {
		if strings.IndexByte(chars, s[i]) < 0 {
			return false
		}
	}
	return true
}

func isLabel(s string) bool {
	return s != "" && s[0] != '-' && s[len(s)-1] != '-' && consistsOf(s, letters+digits+"-")
}

func isDNSName(s string) bool {
	for label := range strings.SplitSeq(s, ".") {
		if !isLabel(label) {
			return false
		}
	}
	return true
}

// isIP reports whether s is an address of one of the allowed versions: "4", "6" or "46".
func isIP(s, versions string) bool {
	addr, err := netip.ParseAddr(s)
	return err == nil && addr.Zone() == "" && strings.Contains(versions, version(addr))
}

func isNetwork(s, versions string) bool {
	const widest = 8 // no real network is larger
	p, err := netip.ParsePrefix(s)
	return err == nil && p.Bits() >= widest && strings.Contains(versions, version(p.Addr()))
}

func version(a netip.Addr) string {
	if a.Is4() {
		return "4"
	}
	return "6"
}

func isUnicastMAC(s string) bool {
	parts := strings.Split(s, ":")
	for _, p := range parts {
		if len(p) != 2 || !consistsOf(p, digits+"abcdefABCDEF") {
			return false
		}
	}
	return len(parts) == 6 && consistsOf(parts[0][1:], "02468aceACE")
}

// notURLEncoded quotes only a value that starts like a public SSH key, because any other may be a private key.
func notURLEncoded(value string) string {
	switch {
	case sshkeys.HasPrivate(value):
		return sshkeys.ErrPrivate.Error()
	case strings.HasPrefix(value, "ssh-") || strings.HasPrefix(value, "ecdsa-"):
		line, _, _ := strings.Cut(value, "\n")
		return "invalid urlencoded string: " + line
	}
	return "invalid urlencoded string: percent-encode the value, with %20 for spaces"
}
