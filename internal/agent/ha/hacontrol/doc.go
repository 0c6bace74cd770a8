// Package hacontrol runs the HA state machines of core/ha. [Manager] and [Worker] build views from the store, step the
// machines and execute their actions; the decisions are all made in core/ha.
package hacontrol
