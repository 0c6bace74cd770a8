package provision

import (
	"context"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/core/limits"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// These checks apply only to newly set values. An existing file with other values stays readable, because it may have
// been imported.

var tag = regexp.MustCompile(`^[a-zA-Z0-9_][a-zA-Z0-9_.+-]*$`)

// refuseValues returns the error for the first key in set whose value cannot work. conf contains the values.
func refuseValues(ctx context.Context, conf *pveconf.Guest, set map[string]string) error {
	for _, key := range slices.Sorted(maps.Keys(set)) {
		if err := refuseValue(ctx, conf, key, set[key]); err != nil {
			return err
		}
	}
	return nil
}

func refuseValue(ctx context.Context, conf *pveconf.Guest, key, value string) error {
	switch {
	case strings.HasPrefix(key, "unused"):
		if storage.IsMedia(value) {
			return model.Invalidf(key, "%s is a shared image, not a disk of this guest", value)
		}
	case key == "lock":
		if value == disks.LockRollback { // crash recovery would perform the rollback
			return model.Invalidf(key,
				"changing the parent snapshot requires rolling back the disks; use `%s rollback`",
				conf.Kind().Command())
		}
	case key == "tags":
		return refuseTags(key, value)
	default:
		return plannerOf(conf.Kind()).refuseValue(ctx, conf, key, value)
	}
	return nil
}

func refuseTags(key, value string) error {
	if n := len(pveconf.SplitList(value)); n > limits.MaxTags {
		return model.Invalidf(key, "%d tags are over the limit of %d for one guest; remove some", n, limits.MaxTags)
	}
	for _, t := range pveconf.SplitList(value) {
		if len(t) > limits.MaxTagLength {
			return model.Invalidf(key, "the tag starting with %.20q has %d characters; use at most %d",
				t, len(t),
				limits.MaxTagLength)
		}
		if !tag.MatchString(t) {
			return model.Invalidf(key,
				"%q is not a valid tag; use letters, digits, '_', '-', '+' and '.', and separate tags with ';'", t)
		}
	}
	return nil
}

// intendedBytes parses a size with a unit such as G, GB or GiB, to distinguish it from a volume name.
func intendedBytes(size string) (int64, error) {
	return units.ParseBytes(strings.TrimSuffix(strings.TrimSuffix(strings.ToUpper(size), "IB"), "B"))
}

// sizeRemedy suggests how to write the size of a new volume. It keeps the user's size if only the unit is wrong.
func sizeRemedy(name, size string) string {
	gib := 4.0
	if n, err := intendedBytes(size); err == nil && n >= minVolumeBytes && n/units.GiB < maxGiB {
		gib = math.Ceil(float64(n)/float64(units.GiB)*100) / 100
	}
	return fmt.Sprintf("use %s:%g for %[2]g GiB instead of %[1]s:%[3]s", name, gib, size)
}
