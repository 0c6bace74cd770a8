package calendar_test

import (
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/calendar"
)

// The events are those of the appendix "Calendar Events" in Proxmox VE's manual, and other forms that it parses.
func TestEventsOfTheProxmoxVEManual(t *testing.T) {
	const layout = "2006-01-02 15:04"
	zone := time.FixedZone("CEST", 2*3600)
	wednesday := time.Date(2015, time.September, 30, 17, 50, 30, 0, zone)
	for spellings, want := range map[string][2]string{
		"minutely|*-*-* *:*:00|*|*/1":                    {"2015-09-30 17:51", "2015-09-30 17:52"},
		"hourly|*-*-* *:00:00|*/00|0/0":                  {"2015-09-30 18:00", "2015-09-30 19:00"},
		"daily|*-*-* 00:00:00":                           {"2015-10-01 00:00", "2015-10-02 00:00"},
		"weekly|mon *-*-* 00:00:00":                      {"2015-10-05 00:00", "2015-10-12 00:00"},
		"monthly|*-*-01 00:00:00":                        {"2015-10-01 00:00", "2015-11-01 00:00"},
		"yearly|annually|*-01-01 00:00:00":               {"2016-01-01 00:00", "2017-01-01 00:00"},
		"quarterly|*-01,04,07,10-01 00:00:00":            {"2015-10-01 00:00", "2016-01-01 00:00"},
		"semiannually|semi-annually|*-01,07-01 00:00:00": {"2016-01-01 00:00", "2016-07-01 00:00"},
		"mon,tue,wed,thu,fri|mon..fri":                   {"2015-10-01 00:00", "2015-10-02 00:00"},
		"mon,tue,wed,thu,fri 22|mon..fri 22":             {"2015-09-30 18:22", "2015-09-30 19:22"},
		"sat,sun|sat..sun":                               {"2015-10-03 00:00", "2015-10-04 00:00"},
		"mon,wed,fri":                                    {"2015-10-02 00:00", "2015-10-05 00:00"},
		"12:05":                                          {"2015-10-01 12:05", "2015-10-02 12:05"},
		"8:00/15":                                        {"2015-10-01 08:00", "2015-10-01 08:15"},
		"*/5|0/5":                                        {"2015-09-30 17:55", "2015-09-30 18:00"},
		"mon..wed 30/10|mon,tue,wed 30/10":               {"2015-09-30 18:30", "2015-09-30 18:40"},
		"mon..fri 8..17,22:0/15":                         {"2015-09-30 22:00", "2015-09-30 22:15"},
		"fri 12..13:5/20|fri 12,13:5/20":                 {"2015-10-02 12:05", "2015-10-02 12:25"},
		"12,14,16,18,20,22:5|12/2:5":                     {"2015-09-30 18:05", "2015-09-30 20:05"},
		"*-05":                                           {"2015-10-05 00:00", "2015-11-05 00:00"},
		"Sat *-1..7 15:00":                               {"2015-10-03 15:00", "2015-11-07 15:00"},
		"2015-10-21":                                     {"2015-10-21 00:00", "0001-01-01 00:00"},
		"sun..mon|sun..tue|sun..mon,wed":                 {"2015-10-04 00:00", "2015-10-05 00:00"},
		"sat..tue 1:00|Saturday..Monday 1:00":            {"2015-10-03 01:00", "2015-10-04 01:00"},
		"16:00 UTC|*-*-* 16:00:00 utc":                   {"2015-09-30 18:00", "2015-10-01 18:00"},
	} {
		for text := range strings.SplitSeq(spellings, "|") {
			event, err := calendar.Parse(text)
			if err != nil {
				t.Errorf("%s: %v", text, err)
				continue
			}
			first := event.Next(wednesday)
			if got := [2]string{first.Format(layout), event.Next(first).Format(layout)}; got != want {
				t.Errorf("%s: runs at %v, want %v", text, got, want)
			}
		}
	}
}
