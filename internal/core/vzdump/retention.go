package vzdump

import (
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Retention is a prune-backups setting. The zero value keeps all backups.
type Retention = pveconf.Retention

// ParseRetention reads the text of prune-backups. An error is a *model.InvalidError.
func ParseRetention(text string) (Retention, error) {
	r, err := pveconf.ParseRetention(text)
	if err != nil {
		return r, model.Invalidf("prune-backups", "%v", err)
	}
	return r, nil
}

// Mark is what pruning does with a backup. The values are the API's.
type Mark string

// The marks. Only Remove deletes a backup.
const (
	Keep      Mark = "keep"
	Remove    Mark = "remove"
	Protected Mark = "protected"
	Renamed   Mark = "renamed"
)

// Candidate is a backup as far as retention is concerned.
type Candidate struct {
	// Type, VMID and Identity form the group within which backups are counted. Identity distinguishes the guest from
	// others that have had its ID.
	Type     string
	VMID     model.VMID
	Identity string
	// Unassigned is set if it is not known which guest the backup is of.
	Unassigned bool
	// Time is zero for a renamed archive.
	Time      time.Time
	Protected bool
	// Corrupt is set if the backup failed its verification.
	Corrupt bool
}

// MarkBackups returns the mark of each backup, by the rules of Proxmox VE. Hours, days, ISO weeks, months and years are
// those of zone. Protected, renamed and unassigned backups are kept and do not count. A corrupt backup expires like
// any other, but never displaces an intact one.
func MarkBackups(backups []Candidate, r Retention, zone *time.Location) []Mark {
	marks, intact := markAll(backups, r, zone), slices.Clone(backups)
	for i, b := range intact {
		intact[i].Protected = b.Protected || b.Corrupt // so that it does not count
	}
	for i, mark := range markAll(intact, r, zone) {
		if mark == Keep {
			marks[i] = Keep
		}
	}
	return marks
}

func markAll(backups []Candidate, r Retention, zone *time.Location) []Mark {
	type guest struct {
		typ      string
		vmid     model.VMID
		identity string
	}
	marks, groups := make([]Mark, len(backups)), map[guest][]dated{}
	for i, b := range backups {
		switch {
		case b.Protected:
			marks[i] = Protected
		case b.Time.IsZero():
			marks[i] = Renamed
		case r.KeepsAll() || b.Unassigned:
			marks[i] = Keep
		default:
			g := guest{b.Type, b.VMID, b.Identity}
			groups[g] = append(groups[g], dated{b.Time.In(zone), &marks[i]})
		}
	}
	for _, group := range groups {
		slices.SortStableFunc(group, func(a, b dated) int { return b.time.Compare(a.time) })
		keepPeriods(group, r.Last, func(t time.Time) period { return period{int(t.Unix())} })
		keepPeriods(group, r.Hourly, func(t time.Time) period { return period{t.Year(), t.YearDay(), t.Hour()} })
		keepPeriods(group, r.Daily, func(t time.Time) period { return period{t.Year(), t.YearDay()} })
		keepPeriods(group, r.Weekly, func(t time.Time) period { year, week := t.ISOWeek(); return period{year, week} })
		keepPeriods(group, r.Monthly, func(t time.Time) period { return period{t.Year(), int(t.Month())} })
		keepPeriods(group, r.Yearly, func(t time.Time) period { return period{t.Year()} })
		for _, b := range group {
			if *b.mark == "" {
				*b.mark = Remove
			}
		}
	}
	return marks
}

type dated struct {
	time time.Time
	mark *Mark
}

type period [3]int

// keepPeriods keeps the newest backup of each of the last count periods that have unmarked backups, and removes the
// others of these periods. A period in which an earlier rule has kept a backup is skipped and does not count.
func keepPeriods(newestFirst []dated, count int, periodOf func(time.Time) period) {
	covered, kept := map[period]bool{}, map[period]bool{}
	for _, b := range newestFirst {
		if *b.mark == Keep {
			covered[periodOf(b.time)] = true
		}
	}
	for _, b := range newestFirst {
		switch p := periodOf(b.time); {
		case *b.mark != "" || covered[p]:
		case kept[p]:
			*b.mark = Remove
		case len(kept) == count:
			return
		default:
			*b.mark, kept[p] = Keep, true
		}
	}
}
