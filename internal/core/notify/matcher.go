package notify

import (
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/calendar"
	"sauh.dev/sauh/internal/core/model"
)

// Route returns the enabled targets of all enabled matchers that match n, each once. Time ranges are in zone. An
// invalid matcher matches nothing.
func (c *Config) Route(n Notification, zone *time.Location) []string {
	return c.targetsOf(func(m Entry) bool {
		ok, _ := m.matches(n, time.Unix(n.Time, 0).In(zone)) // Config.Problems reports the error
		return ok
	})
}

// InUse returns the enabled targets of all enabled matchers.
func (c *Config) InUse() []string { return c.targetsOf(func(Entry) bool { return true }) }

// UsesSendmail reports whether a sendmail target is in use.
func (c *Config) UsesSendmail() bool {
	return slices.ContainsFunc(c.InUse(), func(name string) bool {
		t, _ := c.Target(name) // cannot fail: InUse lists only existing targets
		return t.Type == TypeSendmail
	})
}

func (c *Config) targetsOf(selected func(matcher Entry) bool) (names []string) {
	for _, m := range c.Entries() {
		if m.Type != TypeMatcher || m.Bool("disable") || !selected(m) {
			continue
		}
		for _, name := range m.Values["target"] {
			if t, err := c.Target(name); err == nil && !t.Bool("disable") && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	return names
}

// matches evaluates every rule, so that it also validates the matcher. A matcher without rules matches everything, even
// if it is inverted.
func (e Entry) matches(n Notification, at time.Time) (bool, error) {
	var results []bool
	for _, rule := range e.Values["match-field"] {
		ok, err := matchField(rule, n.Fields)
		if err != nil {
			return false, err
		}
		results = append(results, ok)
	}
	for _, rule := range e.Values["match-severity"] {
		severities := commaList(rule)
		for _, s := range severities {
			if !slices.Contains(Severities(), s) {
				return false, model.Invalidf("match-severity",
					"unknown severity %q; use info, notice, warning or error", s)
			}
		}
		results = append(results, slices.Contains(severities, n.Severity))
	}
	for _, rule := range e.Values["match-calendar"] {
		w, err := calendar.ParseWindow(rule)
		if invalid, ok := errors.AsType[*model.InvalidError](err); ok {
			return false, model.Invalidf("match-calendar", "%s", invalid.Msg)
		}
		results = append(results, w.Contains(at))
	}
	var match bool
	switch mode := e.Get("mode"); mode {
	case "", "all":
		match = !slices.Contains(results, false)
	case "any":
		match = slices.Contains(results, true)
	default:
		return false, model.Invalidf("mode", "unknown mode %q; use all or any", mode)
	}
	return len(results) == 0 || match != e.Bool("invert-match"), nil
}

// UnknownTypes returns the notification types that a matcher names, but that neither Sauh nor Proxmox VE has.
func (e Entry) UnknownTypes() (unknown []string) {
	known := append(Types(), "system-mail")
	for _, rule := range e.Values["match-field"] {
		if types, ok := strings.CutPrefix(rule, "exact:"+FieldType+"="); ok {
			unknown = append(unknown, slices.DeleteFunc(commaList(types), func(t string) bool {
				return slices.Contains(known, t)
			})...)
		}
	}
	return unknown
}

var fieldRule = regexp.MustCompile(`^(exact|regex):(\w[\w.-]*)=(.*)$`)

func matchField(rule string, fields map[string]string) (bool, error) {
	m := fieldRule.FindStringSubmatch(rule)
	if m == nil {
		return false, model.Invalidf("match-field",
			"invalid rule %q; use exact:FIELD=VALUE[,VALUE] or regex:FIELD=EXPRESSION, such as exact:type=fencing",
			rule)
	}
	value, present := fields[m[2]]
	if m[1] == "exact" {
		return present && slices.Contains(commaList(m[3]), value), nil
	}
	pattern, err := regexp.Compile(m[3])
	if err != nil {
		return false, model.Invalidf("match-field", "%v", err)
	}
	return present && pattern.MatchString(value), nil
}

func commaList(text string) (list []string) {
	for item := range strings.SplitSeq(text, ",") {
		list = append(list, strings.TrimSpace(item))
	}
	return list
}
