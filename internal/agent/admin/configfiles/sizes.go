package configfiles

import (
	"sauh.dev/sauh/internal/agent/cluster/nicfilter"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/limits"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// checkSizes applies the limits of the API's parameters to a file other than a guest configuration. A file that cannot
// be parsed passes here, and is refused by its fileRule.
func checkSizes(file string, old, next []byte) error {
	var measure func(data []byte) []limits.Size
	_, isGuestFirewall := nicfilter.ParseKey(model.ConfigPrefix + file)
	switch {
	case file == "user.cfg":
		measure = access.Sizes
	case file == "priv/tfa.cfg":
		measure = access.FactorSizes
	case file == "storage.cfg", file == "ha/rules.cfg":
		measure = sectionNames
	case file == "datacenter.cfg":
		measure = func(data []byte) []limits.Size {
			d, _ := pveconf.ParseDatacenter(data)
			return notes(d.Description())
		}
	case isGuestFirewall, nicfilter.IsNodeKey(model.ConfigPrefix + file):
		measure = func(data []byte) []limits.Size {
			return []limits.Size{{
				Item: "the file", N: (len(data) + 1023) >> 10, Limit: state.MaxGuestBytes >> 10, Unit: "KiB",
				Remedy: "move shared definitions to cluster.fw",
			}}
		}
	case isNodeConfig(file):
		measure = func(data []byte) []limits.Size {
			if conf, err := pveconf.ParseGuest(data); err == nil {
				return notes(conf.Description())
			}
			return nil
		}
	default:
		return nil
	}
	return limits.CheckSizes(old, next, measure)
}

func notes(text string) []limits.Size {
	return []limits.Size{limits.Length("the description", text, limits.MaxNotes)}
}

func sectionNames(data []byte) (out []limits.Size) {
	f, _ := pveconf.ParseSections(data)
	for _, s := range f.Sections {
		out = append(out, limits.Length("the name "+s.ID, s.ID, limits.MaxName))
	}
	return out
}
