package pveconf

import (
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

var tagColor = regexp.MustCompile(`^(?i:[a-z0-9_][a-z0-9_+.-]*(:[0-9a-f]{6}){1,2})$`)

type tagStyle struct{ keepOrder, keepCase bool }

func (d Datacenter) tagStyle() (style tagStyle, err error) {
	const name = "tag-style"
	err = d.props(name, []string{
		"case-sensitive", "color-map", "ordering", "shape",
	}, func(key, value string) (err error) {
		switch key {
		case "case-sensitive":
			style.keepCase, err = flag(name, key, value)
			return err
		case "ordering":
			style.keepOrder = value == "config"
			return settingOf(name, key, value, "config", "alphabetical")
		case "shape":
			return settingOf(name, key, value, "full", "circle", "dense", "none")
		}
		for entry := range strings.SplitSeq(value, ";") {
			if !tagColor.MatchString(entry) {
				return model.Invalidf(name, "invalid color %q; use TAG:RRGGBB, such as prod:c92a2a", entry)
			}
		}
		return nil
	})
	if err != nil {
		return tagStyle{}, err
	}
	return style, nil
}

// UniqueTags returns a guest's tags as they are stored: each once and, unless tag-style says otherwise, in lower case
// and sorted.
func (d Datacenter) UniqueTags(value string) string {
	style, _ := d.tagStyle() // an invalid style is the default one
	if !style.keepCase {
		value = strings.ToLower(value)
	}
	var tags []string
	seen := map[string]bool{}
	for _, tag := range SplitList(value) {
		if !seen[tag] {
			tags, seen[tag] = append(tags, tag), true
		}
	}
	if !style.keepOrder {
		slices.Sort(tags)
	}
	return strings.Join(tags, ";")
}

// TagAccess says which tags a user without Sys.Modify on / may add and remove.
type TagAccess struct {
	// Registered tags always require Sys.Modify.
	Registered []string
	// Mode is none, list (the tags in List), existing (also those of the guests that the user sees) or free.
	Mode string
	List []string
}

// TagAccess reads registered-tags and user-tag-access. With an error, the result allows no tags.
func (d Datacenter) TagAccess() (TagAccess, error) {
	const name = "user-tag-access"
	registered, _, _ := d.Get("registered-tags")
	a := TagAccess{Registered: SplitList(registered), Mode: "free"}
	err := d.props(name, []string{"user-allow", "user-allow-list"}, func(key, value string) error {
		if key == "user-allow" {
			a.Mode = value
			return settingOf(name, key, value, "none", "list", "existing", "free")
		}
		a.List = SplitList(value)
		return checkTags(name, a.List)
	})
	if err == nil {
		err = checkTags("registered-tags", a.Registered)
	}
	if err != nil {
		return TagAccess{Mode: "none"}, err
	}
	return a, nil
}

func checkTags(param string, tags []string) error {
	for _, tag := range tags {
		if !guestTag.MatchString(tag) {
			return model.Invalidf(param, "%s is not a tag; use letters, digits, '_', '-', '+' and '.'", quote(tag))
		}
	}
	return nil
}

// Allows reports whether the user may add or remove tag. existing are the tags of the guests that the user sees. Case
// is ignored, because tags are usually stored in lower case.
func (a TagAccess) Allows(tag string, existing []string) bool {
	in := func(list []string) bool {
		return slices.ContainsFunc(list, func(t string) bool { return strings.EqualFold(t, tag) })
	}
	if in(a.Registered) || a.Mode == "none" {
		return false
	}
	return a.Mode == "free" || in(a.List) || a.Mode == "existing" && in(existing)
}
