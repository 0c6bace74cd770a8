package vzdump

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"sauh.dev/sauh/internal/core/calendar"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

const maxComment = 512

// JobParams returns the settings of a job.
func JobParams() map[string]Kind {
	params := Params()
	maps.Copy(params, map[string]Kind{"schedule": Text, "enabled": Boolean, "repeat-missed": Boolean, "comment": Text})
	return params
}

// Job is a scheduled backup run.
type Job struct {
	ID string
	// Values are the settings as stored. They are shared, and must not be changed.
	Values map[string]string
	// Event is nil if the schedule is missing or invalid.
	Event                 *calendar.Event
	Enabled, RepeatMissed bool
	// Node restricts the job to the guests of one node, if it is not "".
	Node string
	Selection
	Warnings []string
	// Err says why the job cannot run. The other fields are set as far as they could be read.
	Err error
}

// NewJob validates the settings of a job.
func NewJob(id string, values map[string]string) Job {
	r := reader{values: values}
	j := Job{
		ID: id, Values: values, Node: values["node"],
		Enabled: !r.has("enabled") || r.boolean("enabled"), RepeatMissed: r.boolean("repeat-missed"),
	}
	if !r.has("schedule") {
		r.fail("schedule", "property is missing; set a schedule such as 21:00 or 'sat 02:00'")
	} else if event, err := calendar.Parse(values["schedule"]); err != nil {
		r.keep(err)
	} else {
		j.Event = &event
	}
	if j.Node != "" && model.ValidateNodeName(j.Node) != nil {
		r.fail("node", "%q is not a node name", j.Node)
	}
	if utf8.RuneCountInString(values["comment"]) > maxComment {
		r.fail("comment", "value may only be %d characters long", maxComment)
	}
	o, err := ParseOptions(j.Params())
	j.Selection, j.Warnings, j.Err = o.Selection, o.Warnings, cmp.Or(r.err, err)
	return j
}

// Params returns the parameters of the job's backup runs.
func (j Job) Params() map[string]string {
	params := map[string]string{}
	maps.Copy(params, j.Values)
	for _, key := range []string{"schedule", "enabled", "repeat-missed", "comment", "node"} {
		delete(params, key)
	}
	params["job-id"] = j.ID
	return params
}

// Changed returns the job with settings set and removed. As in Proxmox VE, a new selection replaces one of another
// kind.
func (j Job) Changed(set map[string]string, remove []string) Job {
	values := map[string]string{}
	maps.Copy(values, j.Values)
	if j.All && values["all"] == "" {
		values["all"] = "1" // exclude implied it, and may be removed now
	}
	all, _ := ParseBool(set["all"])
	switch {
	case set["vmid"] != "":
		remove = append([]string{"all", "exclude", "pool"}, remove...)
	case set["pool"] != "" && values["pool"] == "":
		remove = append([]string{"all", "exclude", "vmid"}, remove...)
	case all:
		remove = append([]string{"vmid", "pool"}, remove...)
	}
	for _, key := range remove {
		delete(values, key)
	}
	maps.Copy(values, set)
	maps.DeleteFunc(values, func(_, value string) bool { return strings.TrimSpace(value) == "" })
	for _, key := range []string{"vmid", "exclude", "mailto"} {
		if set[key] != "" {
			values[key] = strings.Join(pveconf.SplitList(set[key]), ",")
		}
	}
	return NewJob(j.ID, values)
}

// LegacySchedule converts the parameters starttime and dow, which preceded schedules.
func LegacySchedule(startTime, weekdays string) (string, error) {
	week := []string{"mon", "tue", "wed", "thu", "fri", "sat", "sun"}
	days := pveconf.SplitList(weekdays)
	for _, day := range days {
		if !slices.Contains(week, day) {
			return "", model.Invalidf("dow", "invalid day '%s'; use a list such as mon,wed,fri", day)
		}
	}
	if len(days) == 0 || slices.Equal(days, week) {
		return startTime, nil
	}
	return strings.Join(days, ",") + " " + startTime, nil
}
