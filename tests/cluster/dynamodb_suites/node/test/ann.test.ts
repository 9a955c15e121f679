import { visit } from "./visit";

test("a reset restores the initial tables", () => visit("ann", "bob", true));
