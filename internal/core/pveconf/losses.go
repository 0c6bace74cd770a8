package pveconf

import "strings"

// Loss is a configured setting that has no effect in Sauh, so that its function is lost, with the consequence.
type Loss struct {
	What string `json:"what"` // "hostpci0", "net0: firewall=1"
	Why  string `json:"why"`  // the consequence for the guest
}

// IgnoredGuestSettings returns the entries of [Unsupported] with their consequences.
func IgnoredGuestSettings(g *Guest) []Loss {
	var out []Loss
	for _, what := range Unsupported(g) {
		out = append(out, Loss{what, lossOf(KeysOf(g.Kind()), what)})
	}
	return out
}

// lossOf returns the consequence of an unsupported setting. Only the important ones have a specific text.
func lossOf(keys KindKeys, what string) string {
	key, option, _ := strings.Cut(what, ": ")
	family, _, indexed := SplitIndex(key)
	if !indexed {
		family = key
	}
	option, _, _ = strings.Cut(option, "=")
	if !keys.Known(key) {
		return "unknown option"
	}
	if keys.container {
		return "not supported for containers"
	}
	meaning := map[string]string{
		"hostpci":   "the host device is not passed through to the guest",
		"usb":       "the host device is not passed through to the guest",
		"parallel":  "the host device is not passed through to the guest",
		"virtiofs":  "the host directory is not shared with the guest",
		"amd-sev":   "the guest's memory is not encrypted",
		"intel-tdx": "the guest's memory is not encrypted",
	}
	for _, name := range []string{family + "/" + option, family} {
		if m := meaning[name]; m != "" {
			return m
		}
	}
	return "kept, but has no effect"
}
