package notify

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// secretError reports a setting that [SecretsFile] lacks.
type secretError struct{ error }

func (e secretError) Unwrap() error { return e.error }

func missingSecret(name string) error {
	return secretError{fmt.Errorf("the target has no secret named %q", name)}
}

func lacksSecret(err error) bool {
	_, is := errors.AsType[secretError](err)
	return is
}

// invalid attributes err to a setting.
func invalid(key, prefix string, err error) error {
	switch {
	case err == nil:
		return nil
	case lacksSecret(err):
		return secretError{model.Invalidf(key, "%s%v", prefix, err)}
	}
	return model.Invalidf(key, "%s%v", prefix, err)
}

// mostSevere returns the first error, but a missing secret only if there is no other, because that error does not
// prevent saving a file.
func mostSevere(errs ...error) (first error) {
	for _, err := range errs {
		if err != nil && (first == nil || lacksSecret(first) && !lacksSecret(err)) {
			first = err
		}
	}
	return first
}

// samples returns notifications to test templates with, one for each severity that Sauh uses. Real notifications
// contain spaces and may contain line breaks, which only some helpers encode for a URL.
func samples() (out []Notification) {
	fields := map[string]string{}
	for _, name := range Fields() {
		fields[name] = "a"
	}
	for _, severity := range []string{Error, Warning, Notice, Info} {
		out = append(out, Notification{Title: "a b", Message: "a b\n", Severity: severity, Fields: fields})
	}
	return out
}

// Check reports why an entry cannot be used.
func (c *Config) Check(e Entry) error {
	var errs []error
	for _, k := range Keys(e.Type) {
		if _, ok := parseBool(e.Get(k.Name)); k.Bool && !ok {
			return model.Invalidf(k.Name, "%q is not a boolean; use 1 or 0", e.Get(k.Name))
		}
		if k.Required && e.Get(k.Name) == "" {
			err := model.Invalidf(k.Name, "is required")
			if !k.Secret {
				return err
			}
			errs = append(errs, secretError{err})
		}
	}
	return mostSevere(append(errs, c.checkValues(e))...)
}

func (c *Config) checkValues(e Entry) (err error) {
	switch e.Type {
	case TypeWebhook:
		_, err = e.tryTemplates()
	case TypeGotify:
		_, err = e.gotify(Notification{})
	case TypeSMTP:
		_, err = e.SMTP()
	case TypeSendmail:
		_, err = e.Mail()
	case TypeMatcher:
		for _, name := range e.Values["target"] {
			if _, err := c.Target(name); err != nil {
				return model.Invalidf("target", "%v", err)
			}
		}
		_, err = e.matches(Notification{}, time.Time{})
	default:
		err = model.Errorf(model.ErrInvalid,
			"Sauh does not support %s targets; use smtp, sendmail, webhook or gotify", e.Type)
	}
	return err
}

// tryTemplates builds the requests of a webhook for the samples.
func (e Entry) tryTemplates() (warnings []string, err error) {
	var s *scope
	var unknown []string
	for _, n := range samples() {
		s = newScope(n)
		s.unknown = unknown
		if _, err = e.webhook(s); err != nil {
			break
		}
		unknown = s.unknown
	}
	return s.warnings(), err
}

func (s *scope) warnings() (out []string) {
	for _, name := range s.unknown {
		out = append(out, fmt.Sprintf("{{ %s }} is always empty; the values are %s", name,
			strings.Join(slices.Sorted(maps.Keys(s.data)), ", ")))
	}
	return out
}

// Warnings returns what has no effect in an entry that can be used.
func (e Entry) Warnings() (out []string) {
	if e.Type == TypeWebhook {
		out, _ = e.tryTemplates() // Check reports the error
	}
	return out
}

// Problems returns the error of each enabled entry that cannot be used, by name. Only a file that was edited directly
// has any.
func (c *Config) Problems() map[string]error {
	out := map[string]error{}
	for _, e := range c.Entries() {
		switch err := c.Check(e); {
		case err == nil || e.Bool("disable"):
		case lacksSecret(err):
			out[e.Name] = fmt.Errorf("%w; copy %s too, or set it with 'sauh notification target set %s'",
				err, SecretsFile, e.Name)
		default:
			out[e.Name] = err
		}
	}
	return out
}

// MissingSecrets describes the enabled targets that cannot be used until [SecretsFile] has their secrets.
func (c *Config) MissingSecrets() (out []string) {
	problems := c.Problems()
	for _, name := range slices.Sorted(maps.Keys(problems)) {
		if lacksSecret(problems[name]) {
			out = append(out, fmt.Sprintf("nothing can be sent to %s yet: %v", name, problems[name]))
		}
	}
	return out
}

// CheckSize refuses a file that grows beyond the limit.
func CheckSize(old, next []byte) error {
	if len(next) > max(maxFile, len(old)) {
		return model.Errorf(model.ErrInvalid,
			"the notification configuration would exceed %d KiB; shorten it, or remove targets", maxFile>>10)
	}
	return nil
}

// checkKeys refuses an unknown setting that an edit adds. A misspelled rule would be ignored, and its matcher would
// then match too much. Proxmox VE writes the key "origin".
func checkKeys(old *Config, e Entry) error {
	keys := Keys(e.Type)
	was, _ := old.Entry(e.Type, e.Name) // a new entry had no settings
	for _, name := range slices.Sorted(maps.Keys(e.Values)) {
		known := slices.ContainsFunc(keys, func(k Key) bool { return k.Name == name })
		if keys == nil || known || name == "origin" || was.Values[name] != nil {
			continue
		}
		var names []string
		for _, k := range keys {
			names = append(names, k.Name)
		}
		return model.Invalidf(name, "is not a setting of %s %s; use %s", e.Type, e.Name, strings.Join(names, ", "))
	}
	return nil
}

// CheckEdit refuses a direct edit of a file that breaks an entry. Errors that old already had are accepted, and
// so are missing secrets, because the two files are written one after the other.
func CheckEdit(old, next *Config) error {
	before := old.Problems()
	names := map[string]bool{}
	for _, s := range next.public.Sections {
		if names[s.ID] {
			return model.Invalidf("name", "'%s' is used twice; rename one of the sections", s.ID)
		}
		names[s.ID] = true
		for _, k := range Keys(s.Type) {
			if _, there := s.Get(k.Name); there && k.Secret {
				return model.Invalidf(k.Name, "of %s belongs in %s", s.ID, SecretsFile)
			}
		}
		if err := checkKeys(old, next.entry(s)); err != nil {
			return err
		}
	}
	after := next.Problems()
	for _, name := range slices.Sorted(maps.Keys(after)) {
		if was := before[name]; !lacksSecret(after[name]) && (was == nil || was.Error() != after[name].Error()) {
			return fmt.Errorf("%s: %w", name, after[name])
		}
	}
	return nil
}
