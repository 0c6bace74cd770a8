// Package quota defines the limits of a pool and how much of them a guest uses. Package agent/cluster/quotas enforces
// them.
//
// A guest's usage is what it is configured to have, whether it runs or not, so that a start, a migration or an HA
// recovery never changes a pool's usage. Start reading with [Of] and [Limits.Check].
package quota

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
)

// Resource is what a limit applies to. Memory and Disk are measured in bytes.
type Resource string

// The resources, by their names in the API and in pools.cfg.
const (
	Cores  Resource = "cores"
	Memory Resource = "memory"
	Disk   Resource = "disk"
	Guests Resource = "guests"
)

// Unlimited is the value that removes a limit.
const Unlimited = "unlimited"

// maxAmount bounds a limit and saturates a usage, so that no sum overflows.
const maxAmount = math.MaxInt64 / 2

// Resources lists all resources.
func Resources() []Resource { return []Resource{Guests, Cores, Memory, Disk} }

// unit returns the unit of a limit that is written as a plain number, as in a guest's configuration.
func (r Resource) unit() int64 {
	return max(1, map[Resource]int64{Memory: units.MiB, Disk: units.GiB}[r])
}

// Format returns an amount in human-readable form.
func (r Resource) Format(n int64) string {
	if r.unit() == 1 {
		return strconv.FormatInt(n, 10)
	}
	return units.FormatBytes(n)
}

// Limits are those of a pool. A resource without an entry is unlimited; 0 allows nothing.
type Limits map[Resource]int64

// Has reports whether a resource is limited.
func (l Limits) Has(r Resource) bool { _, ok := l[r]; return ok }

// Set parses a limit: a number, a size such as 8G, or [Unlimited]. A plain number is MiB of memory and GiB of disk.
func (l Limits) Set(r Resource, text string) error {
	if text == Unlimited {
		delete(l, r)
		return nil
	}
	n, err := strconv.ParseInt(text, 10, 64)
	switch {
	case err == nil && n >= 0 && n <= maxAmount/r.unit():
		l[r] = n * r.unit()
		return nil
	case r.unit() == 1:
		return model.Invalidf(string(r), "%q is not a valid limit; use a whole number or %s", text, Unlimited)
	case strings.Trim(text, "0123456789.") != "":
		if n, err := units.ParseBytes(text); err == nil && n <= maxAmount-units.KiB {
			l[r] = (n + units.KiB - 1) / units.KiB * units.KiB
			return nil
		}
	}
	return model.Invalidf(string(r), "%q is not a valid limit; use a size such as 8G, or %s", text, Unlimited)
}

// Text is the inverse of [Limits.Set].
func (l Limits) Text(r Resource) string {
	switch {
	case !l.Has(r):
		return Unlimited
	case r.unit() == 1:
		return r.Format(l[r])
	}
	return units.FormatSize(l[r])
}

// Check returns model.ErrForbidden if a change of a pool's usage grows a resource beyond its limit. A resource that
// does not grow is accepted even if it is above the limit.
func (l Limits) Check(pool string, before, after Usage) error {
	if l.Has(Cores) && after.Uncapped > before.Uncapped {
		return model.Errorf(model.ErrForbidden, "pool '%s' is limited to %d cores, and a container without the option "+
			"cores can use all of its node's; set cores for the container", pool, l[Cores])
	}
	for _, r := range Resources() {
		was, is := before.Of(r), after.Of(r)
		if l.Has(r) && is > was && is > l[r] {
			return model.Errorf(model.ErrForbidden, "quota of pool '%s' exceeded: %s: %s of %s in use, "+
				"%s more requested; free some, or ask an administrator to raise the limit",
				pool, r, r.Format(was), r.Format(l[r]), r.Format(is-was))
		}
	}
	return nil
}

// Usage is the amount of each resource that guests use of a pool's limits.
type Usage struct {
	Guests int64 `json:"guests"`
	Cores  int64 `json:"cores"`
	Memory int64 `json:"memory"`
	Disk   int64 `json:"disk"`
	// Uncapped is the number of containers without a cores limit. Each counts as one core.
	Uncapped int64 `json:"uncapped,omitempty"`
}

// Of returns the amount of one resource.
func (u Usage) Of(r Resource) int64 {
	switch r {
	case Guests:
		return u.Guests
	case Cores:
		return u.Cores
	case Memory:
		return u.Memory
	default:
		return u.Disk
	}
}

func (u Usage) combine(o Usage, f func(a, b int64) int64) Usage {
	return Usage{
		Guests: f(u.Guests, o.Guests), Cores: f(u.Cores, o.Cores), Memory: f(u.Memory, o.Memory),
		Disk: f(u.Disk, o.Disk), Uncapped: f(u.Uncapped, o.Uncapped),
	}
}

// Plus returns the sum of two usages.
func (u Usage) Plus(o Usage) Usage { return u.combine(o, add) }

// Max returns the larger amount of each resource.
func (u Usage) Max(o Usage) Usage { return u.combine(o, func(a, b int64) int64 { return max(a, b) }) }

func add(a, b int64) int64 { return min(min(a, maxAmount)+min(b, maxAmount), maxAmount) }

// Describe prints the usage of a resource with its limit, such as "2 of 4".
func Describe(r Resource, u Usage, l Limits) string {
	if !l.Has(r) {
		return r.Format(u.Of(r))
	}
	return fmt.Sprintf("%s of %s", r.Format(u.Of(r)), r.Format(l[r]))
}

// Change is what an operation is about to change in a guest.
type Change struct {
	ID model.VMID
	// Pool is the pool that the guest joins, or "".
	Pool string
	// Config is the guest's configuration after the change, or nil if it is unchanged.
	Config *pveconf.Guest
	// NewVolumes returns the sizes of the volumes that the guest gets besides those in Config. It may be nil, and is
	// called only under a disk limit.
	NewVolumes func(context.Context) ([]int64, error)
	// From is the guest from which the new volumes are reassigned, or 0.
	From model.VMID
}

// Enforcer checks changes to guests against the limits of their pools.
type Enforcer interface {
	// Check returns the error that Reserve would return now. It changes nothing.
	Check(ctx context.Context, c Change) error
	// Reserve counts a change against the limits until release is called, or returns model.ErrForbidden. Call it before
	// the first write to a storage, and release when the guest's configuration has the change or the operation has
	// failed.
	Reserve(ctx context.Context, c Change) (release func(), err error)
}
