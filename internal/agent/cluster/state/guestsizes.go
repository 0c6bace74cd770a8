package state

import (
	"sauh.dev/sauh/internal/core/limits"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// guestSizes measures the items of a guest's file that have a limit. A file that cannot be parsed has none.
func guestSizes(file []byte) []limits.Size {
	conf, err := pveconf.ParseKind(model.VM, file)
	if err != nil {
		if conf, err = pveconf.ParseKind(model.CT, file); err != nil {
			return nil
		}
	}
	out := []limits.Size{
		limits.Length("the description", conf.Description(), limits.MaxDescription),
		{Item: "the guest", N: len(conf.Tags()), Limit: limits.MaxTags, Unit: "tags"},
	}
	for _, tag := range conf.Tags() {
		out = append(out, limits.Length("the tag "+tag, tag, limits.MaxTagLength))
	}
	snapshots, _ := conf.Snapshots() // the file's own checks report an unreadable one
	for _, s := range snapshots {
		out = append(out, limits.Length("the name of snapshot "+s.Name, s.Name, limits.MaxSnapshotName),
			limits.Length("the description of snapshot "+s.Name, s.Config.Description(), limits.MaxDescription))
	}
	return out
}
