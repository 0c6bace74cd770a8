package firewall

import (
	"net/http"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/pveconf"
)

func (w wall) groups() (any, error) {
	out := []rest.Object{}
	for _, g := range w.Groups {
		out = append(out, w.row(g.Comment, rest.Object{"group": g.Name}))
	}
	return out, nil
}

// addGroup makes one, or with rename changes the name and the comment of one that is there.
func (w wall) addGroup() error {
	next := firewall.Group{Name: w.args["group"], Comment: w.args["comment"]}
	if old := w.args["rename"]; old != "" {
		i := w.Group(old)
		if i < 0 {
			return rest.InvalidParam("group", "Security group '%s' does not exist", old)
		}
		if next.Rules = w.Groups[i].Rules; !w.args.Has("comment") {
			next.Comment = w.Groups[i].Comment
		}
		w.Groups = slices.Delete(w.Groups, i, i+1)
	}
	return w.AddGroup(next)
}

func (w wall) removeGroup() error {
	rules, err := w.list()
	if err != nil {
		return err
	}
	if len(*rules) > 0 {
		return rest.Errorf(http.StatusInternalServerError, "Security group '%s' is not empty", w.args["group"])
	}
	i := w.Group(w.args["group"])
	w.Groups = slices.Delete(w.Groups, i, i+1)
	return nil
}

// list are the rules of the group that the path names, or the file's own rules.
func (w wall) list() (*[]firewall.Rule, error) {
	name := w.args["group"]
	if name == "" {
		return &w.Rules, nil
	}
	i := w.Group(name)
	if i < 0 {
		return nil, rest.NotFoundf("no such security group '%s'", name)
	}
	return &w.Groups[i].Rules, nil
}

func (w wall) rules() (any, error) {
	rules, err := w.list()
	if err != nil {
		return nil, err
	}
	out := []rest.Object{}
	for i, r := range *rules {
		out = append(out, w.ruleRow(i, r))
	}
	return out, nil
}

// ruleTexts are the fields of a rule that are texts.
const ruleTexts = "type action macro iface source dest proto dport sport icmp-type log comment"

func (w wall) ruleRow(i int, r firewall.Rule) rest.Object {
	o := rest.Object{"pos": i, "enable": rest.Bit(!r.Disabled), "digest": w.digest}
	for name := range strings.FieldsSeq(ruleTexts) {
		rest.SetNonEmpty(o, name, *r.Field(name))
	}
	return o
}

// at is the position that the path names.
func (w wall) at() (rules *[]firewall.Rule, i int, err error) {
	if rules, err = w.list(); err != nil {
		return nil, 0, err
	}
	if i = int(w.args.Int("pos", -1)); i < 0 || i >= len(*rules) {
		return nil, 0, rest.NotFoundf("no rule at position %s", w.args["pos"])
	}
	return rules, i, nil
}

func (w wall) rule() (any, error) {
	rules, i, err := w.at()
	if err != nil {
		return nil, err
	}
	return w.ruleRow(i, (*rules)[i]), nil
}

// fill gives a rule what the request has; an empty value, and a dash, take one away.
func (w wall) fill(r *firewall.Rule) error {
	if w.args.Has("enable") {
		r.Disabled = w.args["enable"] == "0"
	}
	for name := range strings.FieldsSeq(ruleTexts) {
		if value, given := w.args[name]; given {
			if value == "-" {
				value = ""
			}
			*r.Field(name) = value
		}
	}
	for _, name := range pveconf.SplitList(w.args["delete"]) {
		switch field := r.Field(name); {
		case name == "enable":
			r.Disabled = true
		case field == nil || name == "type" || name == "action":
			return rest.InvalidParam("delete", "no such property '%s', or it is required and cannot be deleted", name)
		default:
			*field = ""
		}
	}
	return firewall.CheckRule(w.kind, w.args["group"] != "", r)
}

// addRule puts it before the others, and switched off unless the request says else, as Proxmox VE does.
func (w wall) addRule() error {
	rules, err := w.list()
	if err != nil {
		return err
	}
	r := firewall.Rule{Disabled: true}
	if err := w.fill(&r); err != nil {
		return err
	}
	*rules = slices.Insert(*rules, 0, r)
	return nil
}

func (w wall) changeRule() error {
	rules, i, err := w.at()
	if err != nil {
		return err
	}
	if !w.args.Has("moveto") {
		return w.fill(&(*rules)[i])
	}
	r, to := (*rules)[i], int(min(w.args.Int("moveto", 0), int64(len(*rules))))
	if *rules = slices.Delete(*rules, i, i+1); to > i {
		to-- // it goes before the rule that was there
	}
	*rules = slices.Insert(*rules, to, r)
	return nil
}

func (w wall) removeRule() error {
	rules, i, err := w.at()
	if err != nil {
		return err
	}
	*rules = slices.Delete(*rules, i, i+1)
	return nil
}
