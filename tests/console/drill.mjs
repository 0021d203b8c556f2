// Opens the console of a drill that has the account `practised`. The argument is its URL.

import { inBrowser } from "./browser.mjs";

await inBrowser(async ({ page, open, see, tolerating, look }) => {
  // A drill is never ready.
  await tolerating([503], async () => {
    await open("views/accounts");
    await see("This cluster is a drill, and its data is not production's.");
    await see("Phalanx-Drill: true");
    await look("drill");
    await page.getByRole("button", { name: "Enter the drill" }).click();
    await see("practised");
  });
});
