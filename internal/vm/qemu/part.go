package qemu

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// Option is a name-value pair of an Argument. Value is a string, a bool, an integer or an Argument.
type Option struct {
	Name  string
	Value any
}

// Argument is the ordered list of options of one QEMU device, backend or object. As a JSON object, the same options are
// the arguments of the QMP command that hotplugs it. Types matter in QMP: QEMU accepts a number or bool only for a
// property of that type, and needs "on" for an OnOffAuto.
type Argument []Option

// String formats a for the command line, omitting the first option's name: "virtio-blk-pci,id=virtio0,addr=0xa".
func (a Argument) String() string {
	var b strings.Builder
	for i, o := range a {
		if i > 0 {
			b.WriteString("," + o.Name + "=")
		}
		if on, ok := o.Value.(bool); ok {
			b.WriteString(onOff(on))
		} else {
			b.WriteString(escape(fmt.Sprint(o.Value)))
		}
	}
	return b.String()
}

// MarshalJSON implements json.Marshaler.
func (a Argument) MarshalJSON() ([]byte, error) {
	var b bytes.Buffer
	b.WriteByte('{')
	for i, o := range a {
		name, err := json.Marshal(o.Name)
		if err != nil {
			return nil, err
		}
		value, err := json.Marshal(o.Value)
		if err != nil {
			return nil, err
		}
		if i > 0 {
			b.WriteByte(',')
		}
		b.Write(name)
		b.WriteByte(':')
		b.Write(value)
	}
	b.WriteByte('}')
	return b.Bytes(), nil
}

// UnmarshalJSON implements json.Unmarshaler, and keeps the order.
func (a *Argument) UnmarshalJSON(text []byte) error {
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	if t, err := d.Token(); err != nil || t != json.Delim('{') {
		return errors.Join(errors.New("QEMU argument is not a JSON object"), err)
	}
	*a = nil
	for d.More() {
		name, err := d.Token()
		if err != nil {
			return err
		}
		value, err := d.Token()
		if err != nil {
			return err
		}
		switch v := value.(type) {
		case string, bool:
		case json.Number:
			n, err := strconv.Atoi(v.String())
			if err != nil {
				return err
			}
			value = n
		default:
			return fmt.Errorf("invalid value %v for %v in a QEMU argument: expected a string, boolean or integer",
				v, name)
		}
		*a = append(*a, Option{fmt.Sprint(name), value})
	}
	return nil
}

// text returns the value of a string option, or "" if there is none.
func (a Argument) text(name string) string {
	for _, o := range a {
		if v, ok := o.Value.(string); ok && o.Name == name {
			return v
		}
	}
	return ""
}

// set changes the value of an existing option.
func (a Argument) set(name string, value any) {
	for i := range a {
		if a[i].Name == name {
			a[i].Value = value
		}
	}
}

// Kind is the type of a Part. Its value is the name of the command-line option.
type Kind string

// Values of Kind.
const (
	KindObject  Kind = "object"   // an I/O thread or a memory backend
	KindNode    Kind = "blockdev" // a block node
	KindBackend Kind = "netdev"   // the host side of a NIC
	KindDevice  Kind = "device"   // a guest-visible device
	KindAudio   Kind = "audiodev" // an audio backend; cannot be hotplugged
)

// Part is one QEMU object, block node, backend or device. A disk or NIC consists of several parts.
type Part struct {
	Kind     Kind     `json:"kind"`
	Argument Argument `json:"argument"`
}

// Command is a QMP command, for Process.Execute.
type Command struct {
	Name string
	Args any
}

// ID is the name by which QEMU knows the part.
func (p Part) ID() string {
	if p.Kind == KindNode {
		return p.Argument.text("node-name")
	}
	return p.Argument.text("id")
}

// Add returns the command that adds the part to a running VM.
func (p Part) Add() Command {
	name := map[Kind]string{
		KindObject: "object-add", KindNode: "blockdev-add", KindBackend: "netdev_add", KindDevice: "device_add",
	}[p.Kind]
	return Command{name, p.Argument}
}

// Remove returns the command that removes the part. For a device, the command only asks the guest to release it. The
// device's backends stay in use until the DEVICE_DELETED event.
func (p Part) Remove() Command {
	name := map[Kind]string{
		KindObject: "object-del", KindNode: "blockdev-del", KindBackend: "netdev_del", KindDevice: "device_del",
	}[p.Kind]
	if p.Kind == KindNode {
		return Command{name, Argument{{"node-name", p.ID()}}}
	}
	return Command{name, Argument{{"id", p.ID()}}}
}

// argv formats parts as command-line arguments. It uses JSON for block nodes, so that paths need no quoting, and for
// objects, whose lists have no other syntax.
func argv(parts []Part) []string {
	var a []string
	for _, p := range parts {
		text := p.Argument.String()
		if p.Kind == KindNode || p.Kind == KindObject {
			text = asJSON(p.Argument)
		}
		a = append(a, "-"+string(p.Kind), text)
	}
	return a
}

func asJSON(a Argument) string {
	text, err := json.Marshal(a)
	if err != nil {
		panic(err) // strings, numbers and booleans always marshal
	}
	return string(text)
}

// escape doubles the commas of a value inside QEMU's key=value lists.
func escape(s string) string { return strings.ReplaceAll(s, ",", ",,") }

func onOff(b bool) string {
	if b {
		return "on"
	}
	return "off"
}
