// Command porcupine checks whether the history of an atomic table is linearizable. It reads one
// line of JSON per operation (see tests/support/processes/contending_clients.py), and prints the
// keys whose histories are not linearizable or could not be checked in time.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"strconv"
	"time"

	"github.com/anishathalye/porcupine"
)

const timeoutPerKey = time.Minute

// An operation of one client. An empty value means that the key has no value.
type operation struct {
	Client  int    `json:"client"`
	Kind    string `json:"kind"` // get, add, put, create, swap or delete
	Key     string `json:"key"`
	Began   int64  `json:"began"`
	Ended   int64  `json:"ended"` // 0 if the outcome is unknown.
	Given   string `json:"given"` // The value that is written or added.
	Known   string `json:"known"` // The value that a swap expects.
	Seen    string `json:"seen"`  // The value returned by a get, an add or a refused write.
	Refused bool   `json:"refused"`
}

func step(state, input, _ any) (bool, any) {
	held, one := state.(string), input.(operation)
	holds := (one.Kind != "create" || held == "") && (one.Kind != "swap" || held == one.Known)
	switch {
	case one.Kind == "get":
		return held == one.Seen, held
	case !holds || one.Refused:
		return one.Ended == 0 || (!holds && one.Refused && held == one.Seen), held
	case one.Kind == "add":
		before, _ := strconv.Atoi(held)
		number, _ := strconv.Atoi(one.Given)
		sum := strconv.Itoa(before + number)
		return one.Ended == 0 || sum == one.Seen, sum
	}
	return true, one.Given
}

func main() {
	histories := map[string][]porcupine.Operation{}
	lines := json.NewDecoder(os.Stdin)
	for {
		var one operation
		err := lines.Decode(&one)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(2)
		}
		ended := one.Ended
		if ended == 0 {
			ended = math.MaxInt64
		}
		histories[one.Key] = append(histories[one.Key], porcupine.Operation{
			ClientId: one.Client, Input: one, Call: one.Began, Return: ended,
		})
	}
	model := porcupine.Model{Init: func() any { return "" }, Step: step}
	for key, history := range histories {
		found := porcupine.CheckOperationsTimeout(model, history, timeoutPerKey)
		if found != porcupine.Ok {
			fmt.Printf("%s: %s\n", key, found)
		}
	}
}
