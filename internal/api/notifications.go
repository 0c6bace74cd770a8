package api

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/notify"
)

// Notifications configures the cluster's notifications and reports on their delivery.
type Notifications interface {
	// NotificationConfig returns the targets and matchers, with their secrets. The caller must not change it.
	NotificationConfig() (*notify.Config, error)
	// EditNotifications applies change in one transaction. A digest that is not empty must be the current one.
	EditNotifications(ctx context.Context, digest string, change func(*notify.Config) error) error
	// TestTarget sends a test notification from this node, and waits for the result.
	TestTarget(ctx context.Context, name string) error
	// NotificationStatus also works without quorum and with a configuration that cannot be parsed.
	NotificationStatus() NotificationStatus
}

// NotificationStatus is the state of the deliveries.
type NotificationStatus struct {
	// Sender is the node that sends notifications. It is empty while no matcher has an enabled target.
	Sender  string               `json:"sender,omitempty"`
	Targets []NotificationTarget `json:"targets"`
	// Problems are the errors in the configuration files.
	Problems []string `json:"problems,omitempty"`
}

// The states of a notification target.
const (
	TargetOK       = "ok"
	TargetFailing  = "failing"
	TargetDisabled = "disabled"
	TargetUnused   = "unused" // no enabled matcher names it
)

// NotificationTarget is the state of the deliveries to one target.
type NotificationTarget struct {
	Name    string `json:"name"`
	Type    string `json:"type"`
	Comment string `json:"comment,omitempty"`
	State   string `json:"state"`
	// Queued is the number of notifications that wait for delivery.
	Queued int `json:"queued"`
	notify.TargetStatus
}

// NotificationStatusOf combines a configuration with the record of its deliveries.
func NotificationStatusOf(c *notify.Config, s *notify.State) NotificationStatus {
	out := NotificationStatus{Sender: s.Sender, Targets: []NotificationTarget{}}
	inUse, problems := c.InUse(), c.Problems()
	for _, e := range c.Entries() {
		if err := problems[e.Name]; err != nil {
			out.Problems = append(out.Problems, fmt.Sprintf("%s %s in %s: %v", e.Type, e.Name, notify.ConfigFile, err))
		}
		if e.Type == notify.TypeMatcher {
			for _, name := range e.UnknownTypes() {
				out.Problems = append(out.Problems,
					fmt.Sprintf("matcher %s: no notification has the type %q; the types are %s",
						e.Name, name, strings.Join(notify.Types(), ", ")))
			}
			continue
		}
		t := NotificationTarget{
			Name: e.Name, Type: e.Type, Comment: e.Get("comment"), State: TargetOK, Queued: len(s.Waiting(e.Name)),
			TargetStatus: s.Targets[e.Name],
		}
		switch {
		case e.Bool("disable"):
			t.State = TargetDisabled
		case !slices.Contains(inUse, e.Name):
			t.State = TargetUnused
		case t.Failures > 0 || problems[e.Name] != nil:
			t.State = TargetFailing
		}
		out.Targets = append(out.Targets, t)
	}
	return out
}

// Complaints returns the problems that `sauh doctor` reports: configuration errors, and targets that keep failing.
func (s NotificationStatus) Complaints() (out []doctor.Issue) {
	for _, text := range s.Problems {
		out = append(out, doctor.Issue{Code: doctor.NotificationsFail, Text: text})
	}
	for _, t := range s.Targets {
		// With nothing queued, no retry follows that could clear the failure.
		if t.State == TargetFailing && (t.Failures >= notify.FailingAfter || t.Failures > 0 && t.Queued == 0) {
			out = append(out, doctor.Issue{Code: doctor.NotificationsFail, Text: "target " + t.Name + ": " + t.Error})
		}
	}
	return out
}

// NotificationPath returns the API path of the matchers, or of the targets of one type.
func NotificationPath(typ string) string {
	if typ == notify.TypeMatcher {
		return "/cluster/notifications/matchers"
	}
	return "/cluster/notifications/endpoints/" + typ
}
