package pveconf

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// StorageMap is the targetstorage parameter of a migration. The zero value keeps all storage names.
type StorageMap struct {
	// Default is the target of the storages that Pairs does not list, "" to keep their names.
	Default string
	Pairs   map[string]string
}

// ParseStorageMap reads a list of SOURCE:TARGET pairs with at most one default, which is a storage or 1 for the same
// names. It returns a *model.InvalidError.
func ParseStorageMap(text string) (StorageMap, error) {
	m, defaults := StorageMap{Pairs: map[string]string{}}, 0
	for entry := range strings.FieldsFuncSeq(text, func(r rune) bool { return strings.ContainsRune(",; ", r) }) {
		from, to, pair := strings.Cut(entry, ":")
		switch {
		case entry != "1" && (ValidateStorageID(from) != nil || pair && ValidateStorageID(to) != nil):
			return m, model.Invalidf("targetstorage", "%q is neither a storage name nor a SOURCE:TARGET pair", entry)
		case pair && m.Pairs[from] != "":
			return m, model.Invalidf("targetstorage", "storage '%s' is mapped twice; remove one of the pairs", from)
		case pair:
			m.Pairs[from] = to
		case defaults > 0:
			return m, model.Invalidf("targetstorage", "only one default storage is allowed; use SOURCE:TARGET pairs")
		case entry == "1":
			defaults++
		default:
			m.Default, defaults = entry, defaults+1
		}
	}
	return m, nil
}

// Target returns the storage that receives the volumes of source.
func (m StorageMap) Target(source string) string { return cmp.Or(m.Pairs[source], m.Default, source) }

// Targets returns the storages that m names as targets, sorted.
func (m StorageMap) Targets() []string {
	all := slices.Collect(maps.Values(m.Pairs))
	if m.Default != "" {
		all = append(all, m.Default)
	}
	slices.Sort(all)
	return slices.Compact(all)
}
