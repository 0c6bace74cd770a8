package pveconf

import (
	"fmt"
	"strconv"
	"strings"
)

// Retention is a prune-backups setting: how many of the last backups, hours, days, weeks, months and years keep a
// backup. The zero value keeps all backups.
type Retention struct{ Last, Hourly, Daily, Weekly, Monthly, Yearly int }

// KeepsAll reports whether r removes nothing.
func (r Retention) KeepsAll() bool { return r == Retention{} }

// Total is the largest number of unprotected backups of a guest that r keeps, or 0 if it keeps all.
func (r Retention) Total() int { return r.Last + r.Hourly + r.Daily + r.Weekly + r.Monthly + r.Yearly }

type retentionCount struct {
	key   string
	value *int
}

func (r *Retention) counts() []retentionCount {
	return []retentionCount{
		{"keep-last", &r.Last},
		{"keep-hourly", &r.Hourly},
		{"keep-daily", &r.Daily},
		{"keep-weekly", &r.Weekly},
		{"keep-monthly", &r.Monthly},
		{"keep-yearly", &r.Yearly},
	}
}

// String returns the text of the setting.
func (r Retention) String() string {
	if r.KeepsAll() {
		return "keep-all=1"
	}
	var items []string
	for _, c := range r.counts() {
		if *c.value > 0 {
			items = append(items, c.key+"="+strconv.Itoa(*c.value))
		}
	}
	return strings.Join(items, ",")
}

// ParseRetention reads the text of prune-backups. As in Proxmox VE, a text without a positive count keeps all.
func ParseRetention(text string) (Retention, error) {
	var r Retention
	counts, seen, all := map[string]*int{}, map[string]bool{}, false
	for _, c := range r.counts() {
		counts[c.key] = c.value
	}
	for _, item := range SplitList(text) {
		key, value, _ := strings.Cut(item, "=")
		if seen[key] {
			return Retention{}, fmt.Errorf("%s is specified twice; remove one", key)
		}
		seen[key] = true
		var err error
		switch {
		case key == "keep-all" && value != "":
			if all, err = (Section{}).With(key, value).boolean(key, false); err != nil {
				return Retention{}, fmt.Errorf("%q is not valid; use keep-all=1 or keep-all=0", item)
			}
		case counts[key] != nil:
			n, err := strconv.ParseUint(value, 10, 31)
			if err != nil {
				return Retention{}, fmt.Errorf("%q is not valid; use a number, such as %s=3", item, key)
			}
			*counts[key] = int(n)
		default:
			return Retention{}, fmt.Errorf("%q is not valid; use keep-all=1, or a list of keep-last, keep-hourly, "+
				"keep-daily, keep-weekly, keep-monthly and keep-yearly such as keep-last=3,keep-weekly=2", item)
		}
	}
	if all && !r.KeepsAll() {
		return Retention{}, fmt.Errorf("keep-all cannot be set together with other options; remove it or %s", r)
	}
	return r, nil
}
