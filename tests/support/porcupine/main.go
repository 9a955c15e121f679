// Command porcupine judges whether the history of an atomic table is linearizable. It reads a line
// of JSON for each operation (tests/support/processes/contending_clients.py), and prints the keys whose histories are not.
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

const patience = time.Minute // for each key

// An operation of one client. An empty value stands for none.
type operation struct {
	Client  int    `json:"client"`
	Kind    string `json:"kind"` // get, add, put, create, swap or delete
	Key     string `json:"key"`
	Began   int64  `json:"began"`
	Ended   int64  `json:"ended"` // 0: nobody knows whether it has taken effect, or when
	Given   string `json:"given"` // what is written or added
	Known   string `json:"known"` // what must be there, for a swap
	Seen    string `json:"seen"`  // by a get, or by whoever was refused; the sum after an add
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
		found := porcupine.CheckOperationsTimeout(model, history, patience)
		if found != porcupine.Ok {
			fmt.Printf("%s: %s\n", key, found)
		}
	}
}
