import { visit } from "./visit";

test("another worker neither writes nor resets these tables", () => visit("bob", "ann", false));
