package pveconf

import (
	"slices"
	"strings"
)

// DropUnknownOptions removes the sub-options that this version does not know from a guest's file, snapshots included:
// those of a newer Proxmox VE, and obsolete ones such as a disk's geometry. It names each one once.
func DropUnknownOptions(file []byte) (out []byte, losses []Loss) {
	return KindKeys{}.DropUnknownOptions(file)
}

// DropUnknownOptions is the package's function of that name for this kind of guest.
func (k KindKeys) DropUnknownOptions(file []byte) (out []byte, losses []Loss) {
	for line := range strings.Lines(string(file)) {
		if m := entryLine.FindStringSubmatch(strings.TrimSpace(line)); m != nil && m[1] != "meta" {
			if known, unknown := k.splitUnknown(m[1], m[2]); len(unknown) > 0 && k.Validate(m[1], known) == nil {
				line = m[1] + ": " + known + "\n"
				if loss := (Loss{m[1] + ": " + strings.Join(unknown, ","), "unknown option"}); !slices.Contains(losses,
					loss) {
					losses = append(losses, loss)
				}
			}
		}
		out = append(out, line...)
	}
	return out, losses
}

// splitUnknown separates the options that a structured key does not have from its value.
func (k KindKeys) splitUnknown(key, value string) (known string, unknown []string) {
	if o, ok := k.option(key); !ok || o.kind != kindStructured {
		return value, nil
	}
	all := optionsOf(key)
	if k.container {
		all, _ = containerOptions(key)
	}
	kept := slices.DeleteFunc(strings.Split(value, ","), func(part string) bool {
		name, _, named := strings.Cut(part, "=")
		if !named || strings.ContainsAny(name, ":/") ||
			slices.ContainsFunc(all, func(o option) bool { return o.name == name }) {
			return false
		}
		unknown = append(unknown, part)
		return true
	})
	return strings.Join(kept, ","), unknown
}

// SetCPUModel changes the CPU model and keeps the other options of the key cpu.
func (g *Guest) SetCPUModel(name string) error {
	value, _ := g.Get("cpu")
	props, err := ParseProps("cpu", formatOf("cpu"), value)
	if err != nil {
		return err
	}
	return g.Set("cpu", props.Set("cputype", name).Print(formatOf("cpu")))
}
