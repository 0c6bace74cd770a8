package pveconf

import (
	"strconv"
	"strings"
)

// Transfer is an operation that has its own key in a bwlimit option.
type Transfer string

// The transfers that can be limited.
const (
	TransferMigration Transfer = "migration"
	TransferClone     Transfer = "clone"
	TransferMove      Transfer = "move"
	TransferRestore   Transfer = "restore"
	// TransferBackup has no key of its own, so the default applies.
	TransferBackup Transfer = "backup"
)

// Privileges are those of a user or token.
type Privileges interface {
	Has(path, privilege string) bool
}

// BandwidthRequest is the bwlimit parameter of a request.
type BandwidthRequest struct {
	// KiB is the limit per second. It is 0 if the request has none, and negative if it asks for no limit.
	KiB int64
	// By holds the caller's privileges. The request may exceed only those configured limits that the caller may change.
	// With nil, it may exceed all.
	By Privileges
}

// overrides reports whether the request replaces a limit that takes this privilege to change.
func (r BandwidthRequest) overrides(path, privilege string) bool {
	return r.KiB != 0 && (r.By == nil || r.By.Has(path, privilege))
}

// Limit returns the limit of a transfer in bytes per second, or 0 for none. As in Proxmox VE, the lowest limit of the
// storages involved applies, and the datacenter's limit applies to storages without one and to transfers without
// storages.
func (r BandwidthRequest) Limit(t Transfer, datacenterKiB int64, storages ...Storage) int64 {
	limit, fallback := max(r.KiB, 0), len(storages) == 0
	for _, s := range storages {
		if r.overrides("/storage/"+s.ID, "Datastore.Allocate") {
			continue
		}
		own, ok := s.bandwidthKiB(t)
		limit, fallback = LowerLimit(limit, own), fallback || !ok
	}
	if fallback && !r.overrides("/", "Sys.Modify") {
		limit = LowerLimit(limit, datacenterKiB)
	}
	return min(limit, maxBandwidthKiB) << 10
}

// maxBandwidthKiB is more than any link carries, and leaves room to calculate in bytes.
const maxBandwidthKiB = 1 << 40

// LowerLimit returns the stricter of two limits, of which 0 means none.
func LowerLimit(a, b int64) int64 {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

// BandwidthKiB returns the datacenter's limit for a transfer in KiB per second, or 0 for none.
func (d Datacenter) BandwidthKiB(t Transfer) int64 {
	text, _, _ := d.Get("bwlimit")
	limit, _ := limitFor(text, t)
	return limit
}

func (st Storage) bandwidthKiB(t Transfer) (limit int64, ok bool) {
	for _, o := range st.Section.Options {
		if o.Key == "bwlimit" {
			return limitFor(o.Value, t)
		}
	}
	return 0, false
}

// limitFor reads the transfer's key of a bwlimit option, or else its default. The option was validated when it was set.
func limitFor(option string, t Transfer) (limit int64, ok bool) {
	for _, key := range []string{string(t), "default"} {
		for part := range strings.SplitSeq(option, ",") {
			text, found := strings.CutPrefix(strings.TrimSpace(part), key+"=")
			if kib, err := strconv.ParseFloat(text, 64); found && err == nil && kib > 0 {
				return int64(min(max(kib, 1), maxBandwidthKiB)), true
			} else if found && err == nil {
				return 0, true
			}
		}
	}
	return 0, false
}
