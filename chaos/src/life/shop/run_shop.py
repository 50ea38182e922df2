"""Runs a shop as the manual teaches it, and judges whether each of its orders is paid exactly once.

Takes the actions in order, and prints the number of checkouts so far as JSON. If the cluster breaks a promise, the
faults go to standard error, and the exit code is 1.

  open     create the keyspaces, the queues and the ledger
  trade    place orders, and pay for them
  check    finish all jobs, bring the Kafka group's copy up to date, and judge both
  mark     leave jobs unfinished for a backup; a restore must go back to a time before the next action
  resume   go on after that restore
  drop     drop the keyspaces amid unfinished jobs, and bring them back
  age      let retention empty the logs
"""

import argparse
import json
import logging
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import starling

import actions
from ledger import Ledger
from polling import Broken
from premises import Hazard, Shop


def actions_in(directory: Path) -> dict[str, Callable[[Shop], None]]:
    marked = directory / "marked.json"
    return {
        "open": Shop.create,
        "trade": actions.trade,
        "check": actions.check,
        "mark": partial(actions.mark, marked=marked),
        "resume": partial(actions.resume, marked=marked),
        "drop": actions.drop,
        "age": actions.age,
    }


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--dir", type=Path, required=True, help="the directory for the ledger and the client's log")
    parser.add_argument("--nodes", required=True, help="HOST:PORT of the nodes, separated by commas")
    parser.add_argument("--brokers", required=True, help="where they serve Kafka's protocol, in the same form")
    parser.add_argument("--seed", type=int, default=0, help="determines the customers, products and prices")
    parser.add_argument(
        "--without",
        type=Hazard,
        choices=list(Hazard),
        action="append",
        default=[],
        help="leave a hazard out, to find which one causes a fault; can be repeated",
    )
    parser.add_argument("actions", nargs="+", choices=actions_in(Path()), metavar="ACTION")
    return parser.parse_args()


def main() -> None:
    arguments = parse_arguments()
    # The client warns of each failed attempt at a job, and the shop causes those on purpose.
    logging.basicConfig(filename=arguments.dir / "client.log", format="%(asctime)s %(message)s")
    path = arguments.dir / "ledger.json"
    ledger = Ledger() if arguments.actions[0] == "open" else Ledger.load(path)
    addresses = [f"http://{address}" for address in arguments.nodes.split(",")]
    hazards = frozenset(Hazard) - set(arguments.without)
    for name in arguments.actions:
        try:
            # A client extends the leases of abandoned jobs until it is closed, so each action has its own.
            with starling.Client(addresses, discover=False, strict_ids=True) as client:
                actions_in(arguments.dir)[name](Shop(client, arguments.brokers, arguments.seed, hazards, ledger))
        except (Broken, starling.Error) as error:
            sys.exit(f"{name}: {error}")
        finally:
            ledger.save(path)
    print(json.dumps({"checkouts": ledger.drawn}))


if __name__ == "__main__":
    main()
